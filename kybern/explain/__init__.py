"""The reasoning behind `kybern why`; needs no network, clock or cluster."""
