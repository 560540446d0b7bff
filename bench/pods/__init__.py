"""What people wait for when pods start, stop and come back, beside Docker Swarm."""
