"""The generated histories of tests/property/master/promises, typed on a lab with real pods, HAProxy and packets."""
