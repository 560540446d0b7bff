"""Hours of ordinary changes on a cluster, after which no daemon may still grow."""
