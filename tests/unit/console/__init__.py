"""Tests of the console's back end."""
