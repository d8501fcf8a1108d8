# The manual as a site, in build/site. It needs no server, and loads nothing from other hosts.
#   mkdocs build -f docs/site/mkdocs.yml
# Paths in `nav` start at the top of the repository (pages.py).
site_name: healmpi
site_description: A benchmark and a library for decentralized learning on machines that fail
docs_dir: assets
site_dir: ../../build/site
use_directory_urls: false
watch: [.., ../../README.md, ../../CONTRIBUTING.md, ../../CHANGELOG.md]
hooks: [pages.py, dialect.py, offline.py]

strict: true
validation:
  omitted_files: warn
  absolute_links: warn
  unrecognized_links: warn
  anchors: warn

nav:
  - Start:
      - Overview: README.md
      - Install: docs/install.md
      - Concepts: docs/concepts.md
  - Benchmark:
      - A first experiment: docs/guide.md
      - From an idea to a figure: docs/study.md
      - From Python: docs/python.md
      - In a notebook: docs/tutorial.ipynb
      - Algorithms: docs/algorithms.md
      - Faults: docs/faults.md
      - Clocks: docs/clocks.md
      - Your data: docs/data.md
      - Data that stay with their owners: docs/local.md
      - Privacy: docs/privacy.md
      - Your model: docs/models.md
      - Your algorithm: docs/extending.md
      - Change HEAL: docs/changing-heal.md
      - Reports: docs/analysis.md
      - Clusters: docs/clusters.md
      - Many ranks: docs/scale.md
      - Your network: docs/bench.md
      - Benchmark classes: docs/classes.md
      - Ledger: docs/ledger.md
  - Library:
      - Quick start: docs/peer.md
      - The launcher: docs/launch.md
      - Will it pay?: docs/pays.md
      - Trainer, Lightning, DDP: docs/sites.md
      - Failures and restarts: docs/restarts.md
      - Several trainings in one script: docs/stages.md
      - Firewalls: docs/firewalls.md
      - Security and keys: docs/security.md
      - Monitoring: docs/monitoring.md
      - Private peers: docs/peer-privacy.md
      - Unusual models: docs/unusual-models.md
      - How a team works: docs/teams.md
  - Results:
      - The paper's claim: docs/claim.md
      - Reproduction: docs/reproduction.md
      - The contest: docs/contest.md
      - Findings: docs/findings.md
      - What teams reach: docs/library.md
      - What the benchmark costs: docs/costs.md
  - Reference:
      - Commands: docs/commands.md
      - A run's options: docs/reference.md
      - A peer's options: docs/peer-options.md
      - Python: docs/api.md
      - The results file: docs/results.md
      - Other file formats: docs/formats.md
      - Troubleshooting: docs/troubleshooting.md
      - Changelog: CHANGELOG.md
  - Develop:
      - Design: docs/design.md
      - Wire formats: docs/protocol.md
      - Contributing: CONTRIBUTING.md
not_in_nav: |
  /docs/answers.ipynb
  /docs/transcripts.md
  /docs/reproduction/*.md

theme:
  name: material
  font: false  # the default loads fonts from another host
  logo: hub.svg
  favicon: hub.svg
  features: [navigation.tabs, navigation.footer, content.code.copy, search.highlight]
  palette:
    - media: "(prefers-color-scheme: light)"
      scheme: default
      toggle: {icon: material/weather-night, name: Dark colours}
    - media: "(prefers-color-scheme: dark)"
      scheme: slate
      toggle: {icon: material/weather-sunny, name: Light colours}
extra_css: [style.css]
extra:
  generator: false

markdown_extensions:
  - toc: {permalink: true, toc_depth: 3}
  - pymdownx.highlight
  - pymdownx.superfences

plugins:
  # `crash_hubs` also finds `faults.crash_hubs`.
  - search: {separator: '[\s\-,:=()\[\]"/]+|\.(?!\d)'}
  - mkdocstrings:
      enable_inventory: false
      handlers:
        python:
          paths: [../.., ../../analysis]
          options:
            allow_inspection: false  # read the source, and import nothing
            docstring_style: google
            docstring_section_style: list
            filters: ["!^_"]
            heading_level: 3
            line_length: 72
            members_order: source
            merge_init_into_class: true
            separate_signature: true
            show_root_heading: true
            show_signature_annotations: true
            show_source: false
