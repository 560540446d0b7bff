"""The long suite `cloud`: a real cloud-controller-manager on a lab, against an emulator of AWS."""
