version: "2"

run:
  build-tags: [full]

linters:
  default: standard
  enable: [bodyclose, errorlint, misspell, unconvert]
  exclusions:
    presets: [std-error-handling]
  settings:
    staticcheck:
      # The package's own tests are external, because testenv imports it.
      dot-import-whitelist: [outbox-relay/migrations]

formatters:
  enable: [gofmt]

issues:
  # Only lines written after this commit are checked.
  new-from-rev: 0d6108bae99a1331f0650de2c3b73ee1cea1ae19
  max-issues-per-linter: 0
  max-same-issues: 0
