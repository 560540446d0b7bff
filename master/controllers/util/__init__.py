"""What controllers share. The counterparts are `controller_utils.go` and `controller_ref_manager.go`."""
