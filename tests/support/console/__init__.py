"""Steps in the pages of the web console, for the tests that drive a browser."""
