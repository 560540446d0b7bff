"""What `kybern namespace import` writes on the objects that it creates."""

# The id of the export. It tells a second run what the first has done.
IMPORTED_FROM = "kybern.io/imported-from"
