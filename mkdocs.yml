# The manual as a site, built by Zensical: `make site`, `make serve`. The pages also read well in a repository browser.
site_name: Kybern
site_description: Run Kubernetes manifests and Compose files on your own machines
site_dir: .kybern/site
theme:
  # They would come from another host.
  font: false
  features: [navigation.footer, content.code.copy, search.highlight]
  palette:
    - media: "(prefers-color-scheme: light)"
      scheme: default
    - media: "(prefers-color-scheme: dark)"
      scheme: slate
extra_css: [site.css]
plugins:
  - meta
  - search:
      # A result must have every word of the query, so the small words of a question count as spaces.
      separator: '[\s\-_,:!?=\[\]()\\"`/]+|\.(?!\d)|\b(?:[Hh]ow|[Ww]h(?:at|ich|ere|en)|[Mm]y|[Tt]he|[Ii]|an?|do|does|can|is|are|has|have|to|of|for|on|in|at|by|with|from|it|its|me|we|our|this|that|and|or|much|many|some|should|be|see|get|make|set|up)\b'
markdown_extensions:
  - tables
  - toc: {permalink: true}
  - pymdownx.highlight
  - pymdownx.superfences:
      custom_fences:
        - {name: mermaid, class: mermaid, format: !!python/name:pymdownx.superfences.fence_code_format ""}
nav:
  - Start:
      - Overview: index.md
      - Tutorial: tutorial.md
      - Try it on one machine: lab.md
      - concepts.md
      - Alternatives: choosing.md
      - From Docker Compose: compose.md
      - From k3s: from-k3s.md
      - differences.md
      - production.md
  - Machines:
      - Create a cluster: cluster.md
      - Add or remove a node: cluster-changes.md
      - Work as a team: team.md
      - Install by hand: install.md
      - Cloud and NAT: providers.md
      - Reboot: reboots.md
      - Upgrade: upgrade.md
      - Settings: settings.md
      - Highly available API: api-address.md
      - Change an address: addresses.md
      - Vagrant: vagrant.md
      - Uninstall: uninstall.md
  - Applications:
      - Deploy an app: workloads.md
      - Images and registries: images.md
      - Helm charts: helm.md
      - Deploy from CI: ci.md
      - Secrets and ConfigMaps: secrets.md
      - Health checks: probes.md
      - Volumes: storage.md
      - Replicated volumes: replicated-volumes.md
      - CronJobs: jobs.md
      - Memory and CPU: resources.md
      - Usage and autoscaling: usage.md
      - Placement: placement.md
      - GPUs: devices.md
  - Network:
      - Services and ports: networking.md
      - Ingress: ingress.md
      - HTTPS: https.md
      - Wildcard certificates: dns-01.md
      - Behind a load balancer: behind-a-load-balancer.md
      - Gateway API: gateway-api.md
  - Security:
      - Firewall: firewall.md
      - Users and access: access.md
      - Network policies: network-policy.md
      - Encryption at rest: security.md
      - WireGuard: wireguard.md
      - Audit log: audit.md
  - Watching:
      - Alerts: alerts.md
      - Logs: logs.md
      - Dashboard: dashboard.md
      - Prometheus: monitoring.md
      - Simulation: simulate.md
  - Backups:
      - Backup: backup.md
      - Restore a volume: restore.md
      - Undelete a volume: undelete.md
      - Disaster recovery: recovery.md
  - Troubleshooting:
      - Why is it failing?: troubleshooting.md
      - Disk full: disk-full.md
      - Certificate expired: certificates.md
      - A laptop was stolen: stolen-laptop.md
      - Node down: lost-machines.md
      - Replace a machine: repair.md
  - Reference:
      - reference/commands.md
      - reference/configuration.md
      - Machines:
          - reference/install.md
          - reference/cluster.md
          - reference/reboots.md
          - reference/settings.md
          - reference/store.md
          - reference/security.md
          - reference/credentials.md
          - reference/ca-replacement.md
      - Upgrades:
          - reference/upgrade.md
          - reference/upgrade-to-0.3.md
          - changelog.md
          - compatibility.md
      - Applications:
          - reference/workloads.md
          - reference/storage.md
          - reference/replication.md
          - reference/images.md
          - reference/compose.md
          - reference/compose-data.md
          - reference/compose-networks.md
          - reference/compose-differences.md
          - reference/compose-containers.md
          - reference/usage.md
          - reference/devices.md
          - reference/fields.md
      - Network:
          - reference/networking.md
          - reference/providers.md
          - reference/ingress.md
      - Watching:
          - reference/troubleshooting.md
          - reference/findings.md
          - reference/monitoring.md
          - reference/alerts.md
          - reference/logs.md
          - reference/dashboard.md
          - reference/simulate.md
      - Backups:
          - reference/backups.md
          - reference/snapshots.md
      - Kubernetes:
          - reference/clients.md
          - reference/add-ons.md
          - reference/conformance.md
          - reference/limits.md
          - reference/performance.md
  - Design:
      - design/architecture.md
      - design/glossary.md
      - design/add-a-controller.md
      - design/alerts.md
      - design/benchmarks.md
      - design/api-machinery.md
      - design/apiserver.md
      - design/backups.md
      - design/compare.md
      - design/consistency.md
      - design/controllers.md
      - design/dashboard.md
      - design/health.md
      - design/images.md
      - design/ingress.md
      - design/lab.md
      - design/vms.md
      - design/legacy.md
      - design/liveness.md
      - design/mutation-testing.md
      - design/network.md
      - design/node.md
      - design/reboots.md
      - design/recovery.md
      - design/replication.md
      - design/rest.md
      - design/restores.md
      - design/runtime.md
      - design/scheduler.md
      - design/store.md
      - design/tenants.md
