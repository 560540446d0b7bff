"""Where pushed images are in the store."""

# Followed by the full name; the value is a `PushedImage`.
IMAGES = b"/kybern/images/"
# Followed by `REPOSITORY@DIGEST` of a blob that was uploaded to that repository. It has a lease, and no value.
UPLOADS = b"/kybern/images-uploads/"
# Exists from the first attempt to push. Until then, masters and nodes do nothing about pushed images. Each upload and
# each change of an entry writes it again.
EVER_PUSHED = b"/kybern/images-pushed"
# The `BackupNeeds` of the cluster's kept backups.
BACKUP_NEEDS = b"/kybern/images-backups"
