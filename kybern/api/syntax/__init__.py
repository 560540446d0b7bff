"""The syntax of strings in API objects: names, addresses, formats and regular expressions."""
