"""The policy language: its model, parser, conditions and stored form."""
