"""Tests that crash a process or cut its power at chosen points and check the recovery."""
