version: 2
updates:
  - package-ecosystem: gomod
    directories: [/, /examples, /inbox]
    schedule:
      interval: weekly
    groups:
      gomod:
        update-types: [minor, patch]
  - package-ecosystem: github-actions
    directories: [/]
    schedule:
      interval: monthly
    groups:
      github-actions:
        update-types: [minor, patch]
  - package-ecosystem: docker
    directories: [/]
    schedule:
      interval: monthly
    groups:
      docker:
        update-types: [minor, patch]
  - package-ecosystem: npm
    directories: [/site, /inbox, /examples/node, /examples/typeorm, /examples/pg-transactional-outbox]
    schedule:
      interval: monthly
    groups:
      npm:
        update-types: [minor, patch]
