"""Reports on who may do what. Each report calls the code that authorizes requests."""
