"""Legacy (0.6.0): holds the path at which its upgrade runs the new version's installer."""
