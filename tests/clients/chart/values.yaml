version: 1
# The command that the hook ends with.
migration: "true"
