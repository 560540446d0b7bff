"""Controllers of service accounts, tokens, certificates and aggregated roles.

The counterparts are `pkg/controller/{serviceaccount,certificates,clusterroleaggregation}`.
"""
