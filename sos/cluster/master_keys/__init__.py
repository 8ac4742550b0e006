"""Master keys in the core: this node's keys, adoption and rotation, and their status."""
