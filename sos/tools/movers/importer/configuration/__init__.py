"""Imports a bucket's configuration.

``settings`` reads it, ``settings_plan`` decides what to write, and ``settings_import`` stores that.
"""
