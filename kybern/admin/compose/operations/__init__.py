"""The operations that plans consist of. Each one both describes and performs its step."""
