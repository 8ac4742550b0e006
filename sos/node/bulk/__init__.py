"""A gateway's routes on the bulk channel, through which backup, restore and import move data.

``server`` registers the routes, and ``changes`` runs the writes of one request.
"""
