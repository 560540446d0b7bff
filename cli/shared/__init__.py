"""What the logic of several commands needs, such as waiting, repeating and reporting."""
