"""The inventory: compares a member's blob files with the catalog, and finds the orphans.

``listing`` reads the directories, ``walk`` merges them with the rows, ``sizes`` finds emptied
files, and ``passes`` runs the walk on request and on a schedule.
"""
