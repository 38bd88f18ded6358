# Configuration for `make lint`. internal/archtest checks import direction and `init` functions,
# and gofumpt checks formatting.
version: "2"

run:
  allow-parallel-runners: true

issues:
  max-issues-per-linter: 0
  max-same-issues: 0

linters:
  default: none
  enable:
    - bodyclose
    - copyloopvar
    - durationcheck
    - errcheck
    - errorlint
    - exhaustive
    - fatcontext
    - forbidigo
    - gocritic
    - gocyclo
    - gosec
    - govet
    - ineffassign
    - lll
    - makezero
    - misspell
    - noctx
    - nolintlint
    - predeclared
    - reassign
    - revive
    - staticcheck
    - unconvert
    - unparam
    - unused
    - usestdlibvars
    - usetesting
  settings:
    errcheck:
      exclude-functions:
        - (net/http.ResponseWriter).Write # nothing can be done once the client has disconnected
    errorlint:
      errorf: false # %v is deliberate where callers must not match the cause
    exhaustive:
      default-signifies-exhaustive: true
      ignore-types: ['^reflect\.Kind$']
    forbidigo:
      analyze-types: true
      forbid:
        - pattern: ^(fmt\.Print(|f|ln)|print|println)$
          msg: internal packages must not print; return an error or use the logger
        - pattern: ^(http\.DefaultClient|http\.DefaultTransport|http\.Get|http\.Post)$
          msg: don't use the default HTTP client; create one with timeouts
    gocritic:
      enabled-tags: [diagnostic, performance]
      disabled-checks:
        - filepathJoin # the separator is a slash on all supported platforms
        - appendAssign # appending to one buffer and assigning to another is deliberate
        - evalOrder # flags `return p, p.await()` even though p is a pointer
        - hugeParam # pass values for clarity, unless a benchmark shows a cost
        - rangeValCopy
    gocyclo:
      min-complexity: 15 # the highest complexity that is allowed
    gosec:
      excludes:
        - G104 # covered by errcheck
        - G115 # integer ranges are validated on input
        - G304 # file paths come from the user's configuration
        - G704 # a reverse proxy sends requests to a configured address
    govet:
      enable-all: true
      disable: [fieldalignment, shadow]
    lll: # for comments; revive limits the other lines
      line-length: 100
      tab-width: 4
    nolintlint:
      require-explanation: true
      require-specific: true
    predeclared:
      ignore: [real]
    revive:
      rules:
        - name: blank-imports
        - name: context-as-argument
        - name: dot-imports
        - name: error-naming
        - name: error-return
        - name: error-strings
        - name: exported
        - name: increment-decrement
        - name: indent-error-flow
        - name: line-length-limit
          arguments: [120]
        - name: package-comments
        - name: range
        - name: receiver-naming
        - name: superfluous-else
        - name: unreachable-code
        - name: var-declaration
        - name: var-naming
    staticcheck:
      checks: [all, -ST1000, -ST1003, -ST1020, -ST1021, -ST1022] # covered by revive
  exclusions:
    generated: strict
    presets: [std-error-handling]
    rules:
      # Comments wrap at 100 columns. This matches every line that does not begin with one.
      - linters: [lll]
        source: '^\s*([^/\s]|/[^/]|//\S)'
      # Code wraps at about 120, except for messages, tags, and directives, and in tests.
      - linters: [revive]
        text: line-length-limit
        source: '"[^"]{40,}"|`|//nolint'
      - path: (_test\.go$|^bench/|^test/|^examples/|/sampleapi/llm\.go$|/pgstore/(sql|pool|transaction)\.go$)
        linters: [revive]
        text: line-length-limit
      # Tests and the benchmark program may start processes and use the network freely.
      - path: (_test\.go$|^bench/|^test/)
        linters: [bodyclose, errcheck, forbidigo, gosec, noctx, unparam, usestdlibvars]
      # The complexity limit applies only to the program. In a test, every assertion is a branch.
      - path: (_test\.go$|^bench/|^test/)
        linters: [gocyclo]
      # Tests deliberately use deprecated APIs, and sleep inside synctest.
      - path: (_test\.go$|^test/)
        linters: [staticcheck]
        text: SA1019|SA1004
      # Tests may defer in loops, and repeat a request on purpose.
      - path: _test\.go$
        linters: [gocritic]
        text: deferInLoop|dupOption
      # A setting lets the user disable certificate verification.
      - path: ^internal/store/redisstore/client\.go$
        linters: [gosec]
        text: G402
      # The paths of the admin API consist of constants and validated key hashes.
      - path: ^cmd/idemproxy/internal/cli/client\.go$
        linters: [gosec]
        text: G125
      # A store write that is shared by many requests must outlive each request's context.
      - path: ^internal/dedup/quota\.go$
        linters: [gosec]
        text: G118
      # Jitter doesn't need cryptographic randomness.
      - linters: [gosec]
        text: G404
      # Comments in a list of constants may have the form "Name: description".
      - linters: [revive]
        text: comment on exported const
      # net.Listen doesn't block, and listeners are stopped with Close.
      - linters: [noctx]
        text: net\.Listen must not be called
      # Commands print their output.
      - path: ^(cmd|examples/clients)/
        linters: [forbidigo]
