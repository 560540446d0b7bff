"""Where pushed images are in the store."""

# Followed by the full name; the value is a `PushedImage`.
IMAGES = b"/kybern/images/"
# Exists from the first attempt to push. Until then, masters and nodes do nothing about pushed images.
EVER_PUSHED = b"/kybern/images-pushed"
