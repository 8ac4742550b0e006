"""Memory limits, budgets and the allocator."""
