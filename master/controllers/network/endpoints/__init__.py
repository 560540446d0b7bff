"""EndpointSlices and Endpoints.

The counterparts are `pkg/controller/{endpointslice,endpointslicemirroring,endpoint}`.
"""
