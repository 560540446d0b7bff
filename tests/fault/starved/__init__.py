"""One machine with little memory and CPU, which must get slow and still finish its work."""
