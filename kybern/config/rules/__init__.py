"""The rules of single settings, a module for each subject. `kybern.config.validation` applies them. Pure."""
