site_name: goco_mpi
site_description: Train on a CPU cluster without waiting for slow nodes
theme:
  name: material
  font: false  # no page asks another server for anything
  features: [navigation.tabs, navigation.sections, navigation.indexes, navigation.top, content.code.copy, search.highlight, toc.follow]
  palette:
    - media: "(prefers-color-scheme: light)"
      scheme: default
      toggle: {icon: material/weather-night, name: Dark}
    - media: "(prefers-color-scheme: dark)"
      scheme: slate
      toggle: {icon: material/weather-sunny, name: Light}
docs_dir: docs
site_dir: site
exclude_docs: |
  hooks.py
  images/*.py
not_in_nav: /adr/  # decisions are for those who change the code
extra_css: [site.css]
hooks: [docs/hooks.py]
plugins:
  - search
  - mkdocstrings:
      handlers:
        python:
          paths: [.]
          options:
            docstring_style: numpy
            docstring_section_style: list
            show_root_toc_entry: false
            show_source: false
            show_signature_annotations: true
            separate_signature: true
            merge_init_into_class: true
            members_order: source
            heading_level: 2
validation:
  nav: {omitted_files: warn, not_found: warn, absolute_links: warn}
  links: {not_found: warn, anchors: warn, absolute_links: warn, unrecognized_links: warn}
markdown_extensions:
  - admonition
  - attr_list
  - sane_lists
  - tables
  - toc:
      permalink: true
      slugify: !!python/object/apply:pymdownx.slugs.slugify {kwds: {case: lower}}  # as on code hosts
  - pymdownx.highlight
  - pymdownx.superfences
nav:
  - Guides:
      - index.md
      - The first hour:
          - A table on a laptop: tutorial.md
          - From a file to a cluster job: first-job.md
          - From a PyTorch loop to a cluster job: first-torch-job.md
          - The size of a job: job-size.md
      - GOCO:
          - The idea and a round: gossip.md
          - In a PyTorch loop: torch-goco.md
          - A model of your own: own-model.md
          - Straggler and scaling studies: studies.md
      - With arrays: arrays.md
      - With PyTorch: torch.md
      - When a node is slow or fails: slow-nodes.md
  - Look up:
      - Begin:
          - Install: installing.md
          - Troubleshooting: troubleshooting.md
          - Examples: examples.md
      - Data:
          - Your data: data.md
          - Tables: tables.md
          - Large data: large-data.md
      - Models:
          - Use the trained model: trained-model.md
          - Choose the penalty: penalty.md
          - L1 penalties and counts: sparse-and-counts.md
          - Standard errors: standard-errors.md
          - Reading a report: reading-a-report.md
      - Clusters:
          - "Slurm, PBS, LSF": clusters.md
          - Kubernetes: kubernetes.md
          - Watch and stop a run: watching.md
          - Checkpoints: checkpoints.md
          - Rendered job scripts: jobscripts.md
      - Python:
          - The estimators: scikit-learn.md
          - PyTorch in detail: torch-details.md
          - An objective of your own: own-objective.md
          - Sums without waiting: standby-sum.md
          - Gradients without waiting: partial-mean.md
      - Studies:
          - Sweeps: sweeps.md
          - A graph of your own: own-graph.md
          - Deadlines and late ranks: deadlines.md
          - Plan a run: plan.md
  - Reference:
      - The experiment file: reference/experiment-file.md
      - The command line: reference/command-line.md
      - Methods: methods/
      - Python: reference/python.md
      - The core: reference/core.md
      - Records: reference/records.md
      - Glossary: glossary.md
  - Evidence:
      - Performance: performance.md
      - Limits: limits.md
  - Project:
      - contributing.md
      - Architecture: architecture.md
      - Adding a method: adding-a-method.md
      - Adding a loss: adding-a-loss.md
      - tests.md
      - changelog.md
