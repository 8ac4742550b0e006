"""Records disk calls, enumerates crash states and recovers them. Read ``replay`` first."""
