"""API aggregation: proxies requests to the extension servers that APIServices register. Kubernetes: kube-aggregator."""
