"""The Security Token Service, which issues temporary credentials.

``messages`` has the arguments and results, ``rules`` decides what a session may be, and ``service``
runs the actions.
"""
