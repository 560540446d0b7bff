"""Host names and HTTPS for a project: `x-kybern`, `--https`, and the labels of Traefik and nginx-proxy as Ingresses."""
