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
      - Concepts: docs/concepts.md
      - Troubleshooting: docs/troubleshooting.md
  - Train with peers:
      - The demo: docs/demo.md
      - Your own training loop: docs/peer.md
      - How a team works: docs/teams.md
      - Restarts and spot machines: docs/restarts.md
      - Firewalls, hubs and the status: docs/firewalls.md
      - Security and keys: docs/security.md
      - Sites, Lightning and the Trainer: docs/sites.md
  - Compare algorithms:
      - A first experiment: docs/guide.md
      - From Python: docs/python.md
      - Tutorial notebook: docs/tutorial.ipynb
      - Algorithms: docs/algorithms.md
      - Faults: docs/faults.md
      - Clocks: docs/clocks.md
      - Your data: docs/data.md
      - Your model: docs/models.md
      - Your algorithm: docs/extending.md
      - Reports: docs/analysis.md
      - Reports in a notebook: docs/answers.ipynb
      - Data that stay with their owners: docs/local.md
      - Privacy: docs/privacy.md
      - Ledger: docs/ledger.md
  - Run on a cluster:
      - Clusters: docs/clusters.md
      - Many ranks: docs/scale.md
      - Benchmark the network: docs/bench.md
  - Results:
      - The paper's claim: docs/claim.md
      - The contest: docs/contest.md
      - Findings: docs/findings.md
      - Reproduction:
          - All claims: docs/reproduction.md
          - Spambase: docs/reproduction/spambase.md
          - MNIST: docs/reproduction/mnist.md
          - Digits: docs/reproduction/digits.md
          - Elevator: docs/reproduction/elevator.md
      - Performance: docs/performance.md
  - Reference:
      - Commands: docs/commands.md
      - Options: docs/reference.md
      - Python: docs/api.md
      - The results file: docs/results.md
      - Other file formats: docs/formats.md
      - Rules: docs/rules.md
      - Transcripts: docs/transcripts.md
  - Develop:
      - Design: docs/design.md
      - Contributing: CONTRIBUTING.md
      - Changelog: CHANGELOG.md

theme:
  name: material
  font: false  # the default loads fonts from another host
  logo: hub.svg
  favicon: hub.svg
  features: [navigation.sections, navigation.footer, content.code.copy, search.highlight]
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
