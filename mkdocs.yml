# The manual's site. `make docs` builds it through tools/manual.py.
site_name: veilgrid
strict: true
use_directory_urls: false
theme:
  name: material
  font: false
  features: [navigation.sections, content.code.copy]
extra_css: [tools/manual.css]
plugins: [search]
markdown_extensions:
  - tables
  - toc: {permalink: true}
  - pymdownx.superfences
validation:
  omitted_files: warn
  absolute_links: warn
  unrecognized_links: warn
  anchors: warn
not_in_nav: |
  /scenarios/NOTICE.md
  /tests/
  /examples/
  /models/
nav:
  - Start: README.md
  - The two source systems: docs/sources.md
  - For householders:
      - Joining a community: docs/member.md
      - Home Assistant: docs/home-assistant.md
      - evcc: docs/evcc.md
      - Tables and forecasts: docs/member-data.md
      - Other devices: docs/devices.md
  - For operators:
      - Running a community: docs/operator.md
      - Web pages: docs/dashboard.md
      - Billing: docs/billing.md
      - Meter files: docs/meter-files.md
      - Invoices: docs/invoices.md
      - Flexibility: docs/flexibility.md
  - Deployment reference:
      - Files and processes: docs/deploy.md
      - Planning and control every day: docs/planning.md
      - Prices and limits: docs/prices.md
      - Members, changes and keys: docs/membership.md
      - Bills in a running community: docs/community-bills.md
      - The HTTP interface: docs/http.md
      - Recovery: docs/recovery.md
      - Containers: docs/containers.md
  - For analysts:
      - Guide: docs/guide.md
      - Backtests: docs/backtest.md
      - Live control: docs/control.md
      - Bad data: docs/bad-data.md
      - Device models: docs/device-models.md
      - Bundled scenarios: scenarios/README.md
      - Private statistics: docs/committee.md
      - Virtual power plant: docs/power-plant.md
      - Local market: docs/market.md
  - Reference:
      - Commands: docs/cli.md
      - Settings: docs/settings.md
      - Scenario format: docs/scenario-format.md
      - Python API: docs/api.md
      - Glossary: docs/glossary.md
      - Changes and upgrades: CHANGELOG.md
  - For reviewers:
      - Security model: docs/protocols/security.md
      - Who sees what: docs/privacy.md
      - Coordination: docs/protocols/coordination.md
      - Sealed: docs/protocols/sealed.md
      - Masked: docs/protocols/masked.md
      - Verification: docs/protocols/verification.md
      - MPC: docs/protocols/mpc.md
      - Private analytics: docs/protocols/analytics.md
      - Committee clients: docs/protocols/committee-client.md
      - Community log: docs/protocols/log.md
      - Ledger: docs/protocols/ledger.md
      - Attestation: docs/protocols/attestation.md
      - Runtime: docs/protocols/runtime.md
      - Reporting a vulnerability: SECURITY.md
  - For contributors:
      - Architecture: docs/architecture.md
      - Contributing: CONTRIBUTING.md
      - Benchmarks: docs/benchmarks.md
      - References: docs/references.md
