# A routing table for test_ingress.py, as the Gateway controller writes it.
listeners:
  - {port: 80, hostname: "*.gate.example", routes: {main: ["*.gate.example"], special: [special.gate.example]}}
  - {port: 80, hostname: empty.gate.example}
  - {port: 443, hostname: a.gate.example, certificates: [[default, cert]], routes: {special: [a.gate.example]}}
routes:
  main:
    - backendRefs: [&web {namespace: default, name: web, port: 80}]
    - backendRefs: [&api {namespace: default, name: api, port: 80}]
      matches:
        - path: {value: /api}
        - path: {type: Exact, value: /only}
        - headers: [{name: X-Version, value: "2, } #x"}]
        - {method: GET, queryParams: [{name: beta, value: yes please}]}
        - {method: POST}
    - matches: [{path: {value: /api/web}}]
      backendRefs: [*web]
      timeouts: {request: 1m30s}
    - matches: [{path: {value: /split}}]
      backendRefs: [{<<: *web, weight: 4}, *api, {weight: 0}]
    - matches: [{path: {value: /invalid}}]
      backendRefs: [{}]
    - matches: [{path: {value: /headless}}]
      backendRefs: [{namespace: default, name: headless, port: 80}]
    - matches: [{path: {value: /strip}}]
      backendRefs: [*api]
      filters:
        - {type: URLRewrite, urlRewrite: {hostname: inner.example, path: {replacePrefixMatch: /}}}
        - type: RequestHeaderModifier
          requestHeaderModifier: {set: [{name: X-Text, value: '%[src] "$HOME" #'}], remove: [User-Agent]}
        - {type: ResponseHeaderModifier, responseHeaderModifier: {add: [{name: X-Served, value: gate}]}}
    - matches: [{path: {value: /secure}}]
      filters: [{type: RequestRedirect, requestRedirect: {scheme: https, statusCode: 301}}]
    - matches: [{path: {value: /old}}]
      filters: [{type: RequestRedirect, requestRedirect: {path: {replacePrefixMatch: /new}}}]
    - matches: [{path: {value: /away}}]
      filters: [{type: RequestRedirect, requestRedirect: {hostname: b.example, port: 81, path: {replaceFullPath: /b}}}]
  special:
    - backendRefs: [*api]
