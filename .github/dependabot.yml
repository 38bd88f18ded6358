version: 2
updates:
  # test/deploy imports the main module, so a shared dependency must be updated in both at once.
  - package-ecosystem: gomod
    directories: [/, /test/deploy]
    schedule: {interval: weekly}
    cooldown: {default-days: 7}
    commit-message: {prefix: deps}
    groups:
      go:
        patterns: ["*"]
  - package-ecosystem: github-actions
    directory: /
    schedule: {interval: monthly}
    cooldown: {default-days: 7}
    commit-message: {prefix: ci}
    groups:
      actions:
        patterns: ["*"]
  # This update announces a new Go version. CI fails until the go line of each go.mod matches it.
  - package-ecosystem: docker
    directory: /
    schedule: {interval: weekly}
    cooldown: {default-days: 7}
    commit-message: {prefix: deps}
