"""The rules of `sos doctor`, which the command line and the console share. Pure.

``diagnosis.diagnose`` turns the document of ``GET /status`` into findings with advice.
"""
