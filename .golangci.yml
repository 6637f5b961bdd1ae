# golangci-lint v2, pinned in tools/go.mod; run it with `make lint`.
# Only linters whose findings we act on. What they cannot see (who imports whom, a pure core, sizes of files and
# functions, package comments) is tested by internal/archtest.
version: "2"

run:
  tests: true

linters:
  default: none
  enable:
    # bugs
    - govet
    - staticcheck
    - errcheck
    - errorlint       # == and type switches on errors miss wrapped ones
    - nilerr          # returns nil although err is not
    - bodyclose
    - noctx           # a request or process without a context cannot be cancelled
    - durationcheck   # duration * duration
    - makezero        # append after make([]T, n)
    - nosprintfhostport # host:port by Sprintf breaks on IPv6
    - gosec
    - usetesting      # t.Context, t.TempDir, t.Setenv clean up after themselves
    # dead or needless code
    - ineffassign
    - unused
    - unparam
    - unconvert
    - wastedassign
    # readability
    - revive
    - gocritic
    - misspell
    - predeclared     # a variable named len or new
    - modernize       # what the language and library have since learned
    # exceptions stay rare, named and explained
    - nolintlint

  settings:
    errcheck:
      # Nobody can act on these: closing what was only read, and prints to a terminal or a buffer.
      exclude-functions:
        - (io.ReadCloser).Close
        - fmt.Fprint
        - fmt.Fprintf
        - fmt.Fprintln
        - (*text/tabwriter.Writer).Flush
    govet:
      enable-all: true
      disable:
        - fieldalignment # field order is for the reader
        - shadow         # `if err := …` inside a function with err is plain Go
    staticcheck:
      checks:
        - all
        - -ST1000 # package comments: archtest, which wants more
        - -ST1003 # initialisms: revive's var-naming says the same
        - -ST1020 # comment form: revive's exported says the same
        - -ST1021
        - -ST1022
        - -QF1001 # De Morgan: which form reads better is the author's choice
        - -QF1008 # naming the embedded field can be the clearer one
    gosec:
      excludes:
        - G104 # unchecked errors: errcheck's business
        - G115 # integer conversions: nearly all are of small counts, bit masks and units
        - G204 # running commands that tenants ask for is what a runner is for
        - G304 # so is opening the files a user names
        - G404 # math/rand with a seed is wanted: simulations must repeat
    revive:
      enable-all-rules: false
      rules:
        - name: exported          # every exported identifier has a comment in Go's form
          arguments: [checkPrivateReceivers, disableStutteringCheck] # queue.Queue is fine
        - name: var-naming
          arguments: [[], [], [{skipPackageNameChecks: true}]] # archtest checks package names
        - name: error-naming
        - name: error-strings
        - name: errorf
        - name: context-as-argument
        - name: context-keys-type
        - name: receiver-naming
        - name: unexported-return
        - name: indent-error-flow
        - name: superfluous-else
        - name: unreachable-code
        - name: increment-decrement
        - name: dot-imports
        - name: blank-imports
        - name: import-shadowing
          disabled: true          # a variable named host beside package host is often the best name
        - name: unused-parameter
          disabled: true          # unparam finds those that matter; interfaces force the rest
    gocritic:
      enabled-tags: [diagnostic]
      enabled-checks: [emptyStringTest, typeUnparen, yodaStyleExpr]
      disabled-checks:
        - commentedOutCode # formulas in comments look like code to it
        - commentFormatting
    modernize:
      disable:
        - embedlit # as with QF1008: naming the embedded struct shows where its fields belong
    nolintlint:
      require-explanation: true
      require-specific: true

  exclusions:
    generated: strict
    presets: []
    rules:
      # A deferred Close is the last resort on an error path. Where it is the one that counts (a file written), close
      # by hand and check; a Close that is not deferred says `_ =` if its error does not matter.
      - source: ^\s*defer .*\.Close\(\)
        linters: [errcheck]
      # One-line methods in a row, each pointing to the one that is documented ("// see PoolSet.Kind").
      - source: ^func \(.*\{ return .*\} +// see \w
        linters: [revive]
        text: exported method .* should have comment
      # Tests may be lax where they show no bug: fixed permissions, fixed seeds, helper parameters that never vary.
      - path: _test\.go$
        linters: [gosec, unparam, noctx]
      # Conformance suites and harnesses are test code that other packages' tests import.
      - path: (driver|runner|journal|node)test/|test/harness/
        linters: [gosec, unparam, noctx]

formatters:
  enable:
    - gofmt
  exclusions:
    generated: strict

issues:
  max-issues-per-linter: 0
  max-same-issues: 0
