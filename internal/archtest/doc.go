// Package archtest holds no product code. Its tests read every Go file of the module and enforce ARCHITECTURE.md:
// direct imports (table_test.go) and transitive ones (links_test.go), a deterministic core (pure_test.go), one owner
// for each field of the engine's state (owners_test.go), access to that state in the server (state_test.go),
// one writer of an inference engine's phase (phase_test.go),
// and the sizes of files, functions and types (shape_test.go).
//
// Each rule also runs over small faulty sources (testdata/*.txtar), so a rule that stops working fails too.
// The cost grows with the source code and not with any cluster: about a second in all.
package archtest
