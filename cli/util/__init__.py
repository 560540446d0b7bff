"""What commands share: options, console output, tables and kubeconfig; the counterpart of kubectl's `cmd/util`."""
