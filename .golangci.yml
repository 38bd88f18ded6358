# What `make lint` checks. Length of files and functions, import directions and `init`
# are checked by internal/archtest, formatting by `make fmt-check`.
version: "2"

run:
  timeout: 10m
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
    - gosec
    - govet
    - ineffassign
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
        - (net/http.ResponseWriter).Write # a caller that is gone gets nothing
    errorlint:
      errorf: false # %v on purpose where the cause is not to be matched
    exhaustive:
      default-signifies-exhaustive: true
      ignore-types: ['^reflect\.Kind$']
    forbidigo:
      analyze-types: true
      forbid:
        - pattern: ^(fmt\.Print(|f|ln)|print|println)$
          msg: internal packages don't print; return an error or log it at the edge
        - pattern: ^(http\.DefaultClient|http\.DefaultTransport|http\.Get|http\.Post)$
          msg: no process-wide client; make one with limits
    gocritic:
      enabled-tags: [diagnostic, performance]
      disabled-checks:
        - filepathJoin # a slash separates wherever these tests run
        - appendAssign # buffers are grown from one variable into another on purpose
        - evalOrder # `return p, p.await()` where p is a pointer
        - hugeParam # values are passed for clarity; benchmarks decide
        - rangeValCopy
    gosec:
      excludes:
        - G104 # errcheck's
        - G115 # integer conversions: bounds are checked where a number enters
        - G304 # a configuration file's path is the user's
        - G704 # a reverse proxy sends requests to a configured address
    govet:
      enable-all: true
      disable: [fieldalignment, shadow]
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
        - name: package-comments
        - name: range
        - name: receiver-naming
        - name: superfluous-else
        - name: unreachable-code
        - name: var-declaration
        - name: var-naming
    staticcheck:
      checks: [all, -ST1000, -ST1003, -ST1020, -ST1021, -ST1022] # revive's
  exclusions:
    generated: strict
    presets: [std-error-handling]
    rules:
      # Tests and the benchmark program start processes, listen and call as they please.
      - path: (_test\.go$|^bench/|^test/|/storetest/)
        linters: [bodyclose, errcheck, forbidigo, gosec, noctx, unparam, usestdlibvars]
      # Tests use old interfaces on purpose too, and sleep inside synctest.
      - path: (_test\.go$|^test/)
        linters: [staticcheck]
        text: SA1019|SA1004
      # Tests may defer in loops, and repeat a request on purpose.
      - path: _test\.go$
        linters: [gocritic]
        text: deferInLoop|dupOption
      # What the user may switch off by a setting.
      - path: ^internal/store/redisstore/client\.go$
        linters: [gosec]
        text: G402
      # What a process writes for all its requests does not end with one of them.
      - path: ^internal/dedup/quota\.go$
        linters: [gosec]
        text: G118
      # A random pause needs no secret.
      - linters: [gosec]
        text: G404
      # "Applied: the entry is …" reads well in a list of constants.
      - linters: [revive]
        text: comment on exported const
      # Listening ends by Close; the listen call itself does not wait.
      - linters: [noctx]
        text: net\.Listen must not be called
      # The command line prints.
      - path: ^cmd/
        linters: [forbidigo]
