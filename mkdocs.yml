# `make docs` builds this site. It is self-contained, and loads no fonts or scripts from the network.
site_name: lessor
site_description: A distributed lock and lease service
site_dir: build/site
strict: true
use_directory_urls: false # so that links also work when the site is opened from disk, although search does not

validation:
  omitted_files: warn
  absolute_links: warn
  unrecognized_links: warn
  anchors: warn

theme:
  name: material
  font: false
  logo: icon.svg # the dashboard's, which tools/docs_site.py adds
  favicon: icon.svg
  features: [content.code.copy, navigation.footer, navigation.sections, navigation.tabs, search.highlight]
  palette:
    - media: "(prefers-color-scheme: light)"
      scheme: default
      primary: custom
      accent: custom
      toggle: { icon: material/circle-half-full, name: Switch to the dark theme }
    - media: "(prefers-color-scheme: dark)"
      scheme: slate
      primary: custom
      accent: custom
      toggle: { icon: material/circle-half-full, name: Switch to the light theme }

markdown_extensions:
  - pymdownx.highlight: { pygments_lang_class: true }
  - pymdownx.superfences
  - toc: { permalink: true, toc_depth: 3 }

extra_css: [site.css]

hooks: [tools/docs_site.py]

plugins:
  - search
  - mkdocstrings:
      handlers:
        python:
          paths: [src]
          options:
            docstring_section_style: list
            extensions: ["tools/docs_site.py"]
            inherited_members: true
            line_length: 80
            filters: ["!^_"]
            merge_init_into_class: true
            show_bases: true
            show_if_no_docstring: true
            show_overloads: false
            show_root_full_path: false
            show_root_heading: true
            show_signature_annotations: true
            separate_signature: true
            signature_crossrefs: true
            show_source: false

# docs/README.md lists the same pages. tools/docs_site.py adds the generated ones after api.md and cli.md.
nav:
  - Home: README.md
  - Get started:
      - Overview: overview.md
      - install.md
      - tutorial.md
      - how-it-works.md
      - cookbook.md
      - choosing.md
      - local.md
      - migrating.md
      - glossary.md
  - Applications:
      - Common tasks:
          - transactions.md
          - jobs.md
          - operations/shell.md
          - outages.md
          - testing.md
      - Integrations:
          - frameworks/django.md
          - frameworks/sqlalchemy.md
          - frameworks/fastapi.md
          - frameworks/celery.md
          - frameworks/kubernetes.md
          - telemetry.md
          - tooz.md
      - Advanced:
          - client.md
          - leases.md
          - recipes.md
          - fencing.md
          - embedding.md
  - Operations:
      - Set up:
          - one-server.md
          - production.md
          - deployment.md
          - load-balancers.md
          - operations/cluster.md
          - security.md
      - Observe:
          - monitoring.md
          - dashboard.md
          - operations/troubleshooting.md
          - conditions.md
      - Maintain:
          - operations/members.md
          - operations/backup.md
          - operations/upgrade.md
          - operations/local.md
      - Advanced:
          - operations/namespaces.md
          - operations/storage.md
          - stores.md
          - chaos.md
  - Reference:
      - Interfaces:
          - Python API: [api.md]
          - Command line: [cli.md]
          - environment.md
          - web.md
          - http-reference.md
          - feed.md
      - Behavior:
          - guarantees.md
          - limits.md
          - runtimes.md
          - databases.md
          - performance.md
          - compatibility.md
          - stability.md
          - changelog.md
  - Internals:
      - architecture.md
      - protocol.md
      - formats.md
      - proof.md
      - contributing.md
      - security-policy.md
      - Design decisions:
          - decisions/README.md
          - decisions/0001-cbor-in-core.md
          - decisions/0002-terms-in-the-log.md
          - decisions/0003-a-ttl-outlives-its-session.md
          - decisions/0004-a-port-for-each-role.md
          - decisions/0005-fetched-values-are-journalled.md
          - decisions/0006-a-watermark-belongs-to-its-ballot.md
          - decisions/0007-one-tree-of-paths.md
          - decisions/0008-deadlock-detection-on-demand.md
          - decisions/0009-timeouts-not-broken-connections.md
          - decisions/0010-a-guard-for-each-port.md
          - decisions/0011-packages-in-the-root.md
          - decisions/0012-one-loop-for-all-roles.md
          - decisions/0013-one-group-of-nodes.md
          - decisions/0014-no-compiled-core.md
          - decisions/0015-a-majority-first.md
          - decisions/0016-interpreter-assumptions.md
          - decisions/0017-renewals-name-their-leases.md
          - decisions/0018-an-engine-for-each-api.md
          - decisions/0019-marks.md
          - decisions/0020-waiting.md
