"""Manages users, groups, roles and policies, and issues temporary credentials.

This package serves the IAM and STS APIs. ``sos.s3.access`` evaluates the policies that it stores.
"""
