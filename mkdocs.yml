# The manual as a site, built by Zensical: `make site`, `make serve`. The pages also read well in a repository browser.
site_name: Kybern
site_description: Run Kubernetes manifests and Compose files on your own machines
site_dir: .kybern/site
theme:
  custom_dir: docs/.theme
  # They would come from another host.
  font: false
  features: [navigation.tabs, navigation.footer, content.code.copy, search.highlight]
  palette:
    - media: "(prefers-color-scheme: light)"
      scheme: default
    - media: "(prefers-color-scheme: dark)"
      scheme: slate
extra_css: [site.css]
plugins:
  - meta
  - search:
      # The small words of a question count as spaces: docs/search/worker.js ignores them, and pages do not highlight them.
      separator: '[\s\-_,:!?=\[\]()\\"`/]+|\.(?!\d)|\b(?:[Hh]ow|[Ww]h(?:at|ich|ere|en)|[Mm]y|[Tt]he|[Ii]|an?|do|does|can|is|are|has|have|to|of|for|on|in|at|by|with|from|it|its|me|we|our|this|that|and|or|much|many|some|should|be|see|get|make|there|any|ways?|possible|use|using|you|your|as|if|but|into|via|about|will|would|could|want|please|best|support|unable|cannot)\b'
markdown_extensions:
  - tables
  - toc: {permalink: true}
  - pymdownx.highlight
  - pymdownx.superfences
# Each chapter is a tab with a menu of its own.
nav:
  - Manual:
      - Start:
          - Overview: index.md
          - Tutorial: tutorial.md
          - Try it on one machine: lab.md
          - Vagrant: vagrant.md
          - grpcurl, etcdctl and Python: grpc.md
          - concepts.md
          - From k3s: from-k3s.md
          - production.md
      - Machines:
          - Install: install.md
          - Create and change a cluster: cluster.md
          - Firewall, NAT and WireGuard: firewall.md
          - Highly available API: api-address.md
          - Settings: settings.md
          - Clouds: cloud.md
          - Reboot: reboots.md
          - Upgrade Kybern: upgrade.md
          - Upgrade Debian: upgrade-system.md
      - Applications:
          - Deploy an app: workloads.md
          - Images and CI: images.md
          - Helm charts and add-ons: helm.md
          - Memory, CPU and autoscaling: resources.md
          - Placement and GPUs: placement.md
      - Compose:
          - From Docker Compose: compose.md
          - Data and mounts: compose-data.md
          - Domains, ports and networks: compose-networks.md
          - Updates and rollbacks: compose-updates.md
          - Databases: databases.md
      - Network:
          - Services and network policies: networking.md
          - Ingress and Gateway API: ingress.md
          - HTTPS: https.md
          - A login in front: login.md
      - Data:
          - Volumes: storage.md
          - Replicated volumes: replicated-volumes.md
          - Backup and restore: backup.md
          - Disaster recovery: recovery.md
          - Copy, move, import and export: moving-data.md
          - Leaving Kybern: leaving.md
      - Security:
          - Users and access: access.md
          - Encryption, audit log and pods: security.md
          - Certificates and theft: certificates.md
      - Keeping it running:
          - Troubleshooting: troubleshooting.md
          - Node down: lost-machines.md
          - Alerts: alerts.md
          - Logs, dashboard and Prometheus: monitoring.md
  - Reference:
      - reference/commands.md
      - reference/on-a-server.md
      - reference/configuration.md
      - reference/findings.md
      - reference/known-differences.md
      - reference/compose-differences.md
      - reference/limits.md
      - reference/performance.md
      - Releases:
          - changelog.md
          - compatibility.md
  - Design:
      - design/architecture.md
      - design/glossary.md
      - design/add-a-controller.md
      - design/add-a-finding.md
      - design/alerts.md
      - design/api-machinery.md
      - design/apiserver.md
      - design/backups.md
      - design/clocks.md
      - design/compose.md
      - design/compose-plans.md
      - design/consistency.md
      - design/controllers.md
      - design/dashboard.md
      - design/footprint.md
      - design/healing.md
      - design/health.md
      - design/images.md
      - design/ingress.md
      - design/joining.md
      - design/liveness.md
      - design/network.md
      - design/node.md
      - design/reboots.md
      - design/recovery.md
      - design/replication.md
      - design/rest.md
      - design/restores.md
      - design/disks.md
      - design/runtime.md
      - design/scheduler.md
      - design/store.md
      - design/tenants.md
