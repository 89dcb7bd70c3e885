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

# docs/README.md lists the same pages. tools/docs_site.py adds the generated ones after reference/api.md and reference/cli.md.
nav:
  - Home: README.md
  - Get started:
      - Overview: overview.md
      - start/install.md
      - start/tutorial.md
      - start/how-it-works.md
      - start/choosing.md
      - start/glossary.md
  - Guides:
      - Tasks:
          - guides/locks.md
          - guides/cookbook.md
          - guides/once.md
          - guides/rate-limits.md
          - guides/pools.md
          - guides/spread.md
          - guides/jobs.md
          - guides/transactions.md
          - guides/shell.md
          - reference/web.md
          - guides/coordination.md
      - In your application:
          - guides/fencing.md
          - guides/fencing-http.md
          - guides/databases.md
          - guides/outages.md
          - guides/testing.md
          - guides/embedding.md
          - guides/migrating.md
  - Integrations:
      - integrations/django.md
      - integrations/sqlalchemy.md
      - integrations/fastapi.md
      - integrations/celery.md
      - Kubernetes Jobs and Deployments: integrations/kubernetes-jobs.md
      - integrations/opentelemetry.md
      - integrations/tooz.md
  - Operations:
      - Set up:
          - operations/local.md
          - operations/one-server.md
          - operations/cluster.md
          - Running lessor on Kubernetes: operations/kubernetes.md
          - operations/session-directory.md
          - operations/load-balancers.md
          - operations/node-options.md
          - operations/security.md
          - operations/namespaces.md
      - Observe:
          - operations/inspecting.md
          - operations/work.md
          - operations/monitoring.md
          - operations/troubleshooting.md
          - operations/conditions.md
      - Maintain:
          - operations/members.md
          - operations/backup.md
          - operations/upgrade.md
          - operations/storage.md
  - Reference:
      - Interfaces:
          - Python API: [reference/api.md]
          - reference/errors.md
          - Command line: [reference/cli.md]
          - reference/environment.md
          - reference/http-reference.md
          - reference/feed.md
          - reference/metrics.md
      - Behavior:
          - reference/guarantees.md
          - reference/limits.md
          - reference/runtimes.md
          - reference/performance.md
          - reference/compatibility.md
          - reference/stability.md
          - changelog.md
  - Internals:
      - internals/architecture.md
      - internals/protocol.md
      - internals/mechanisms.md
      - internals/reading-events.md
      - internals/dashboard-routes.md
      - internals/counters.md
      - internals/formats.md
      - internals/proof.md
      - internals/chaos.md
      - contributing.md
      - internals/releasing.md
      - security-policy.md
      - Design decisions:
          - internals/decisions/README.md
          - internals/decisions/0001-cbor-in-core.md
          - internals/decisions/0002-terms-in-the-log.md
          - internals/decisions/0003-a-ttl-outlives-its-session.md
          - internals/decisions/0004-a-port-for-each-role.md
          - internals/decisions/0005-fetched-values-are-journalled.md
          - internals/decisions/0006-a-watermark-belongs-to-its-ballot.md
          - internals/decisions/0007-one-tree-of-paths.md
          - internals/decisions/0008-deadlock-detection-on-demand.md
          - internals/decisions/0009-timeouts-not-broken-connections.md
          - internals/decisions/0010-a-guard-for-each-port.md
          - internals/decisions/0011-packages-in-the-root.md
          - internals/decisions/0012-one-loop-for-all-roles.md
          - internals/decisions/0013-one-group-of-nodes.md
          - internals/decisions/0014-no-compiled-core.md
          - internals/decisions/0015-a-majority-first.md
          - internals/decisions/0016-interpreter-assumptions.md
          - internals/decisions/0017-renewals-name-their-leases.md
          - internals/decisions/0018-one-engine.md
          - internals/decisions/0019-marks.md
          - internals/decisions/0020-waiting.md
          - internals/decisions/0021-combined-limits.md
          - internals/decisions/0022-session-directory.md
          - internals/decisions/0023-spread.md
          - internals/decisions/0024-work.md
          - internals/decisions/0025-switch-interval.md
