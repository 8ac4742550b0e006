"""A seeded operator of a store on several small drives."""
