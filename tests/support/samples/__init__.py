"""Sample values and reference models that several test layers share. Start with ``catalog``."""
