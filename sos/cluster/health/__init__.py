"""What a node measures about itself: its disks, its master keys and its fitness to lead."""
