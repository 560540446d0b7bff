# What test_tutorial.py has besides the guest book: a custom resource, and a release as Helm stores it.
apiVersion: example.org/v1
kind: Guest
metadata: {name: first}
spec: {nights: 3}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: motto
  labels: {app.kubernetes.io/managed-by: Helm}
  annotations: {meta.helm.sh/release-name: motto, meta.helm.sh/release-namespace: default}
data: {text: welcome}
---
apiVersion: v1
kind: Secret
type: helm.sh/release.v1
metadata:
  name: sh.helm.release.v1.motto.v1
  labels: {owner: helm, name: motto, status: deployed, version: "1"}
stringData:
  # JSON, compressed with gzip, in base64.
  release: H4sIAAAAAAACA12Puw6DMAxFfyXyjBB09Nq5a6csFjhtVOIgYmgrxL8XooKqbr4P3SPPIBQYEEJUjVBkmXpqNq9lR2OnqzvxkHwUwLoALy4CzpCUdEy51nfxzS0sBTR3GnRLAyu1pLTdf4hjDOqyKqvVod5fD3M6wbIuBRLvOK1jPzGaqbby8NKiOUdx/nah3soOQyvGbDQ0GbbL/BCa7z9WctfMyi9F8+SuiYEXK7B8ALvcG2sPAQAA
