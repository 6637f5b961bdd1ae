package archtest

import (
	"fmt"
	"slices"
	"strings"
)

// layers lists the layers from the bottom up. An import goes down or stays in its layer.
var layers = []string{"core", "client", "journal", "site", "models", "ray", "slurm", "server", "lab", "cli", "cmd"}

// leaves belong to no layer. Any package outside the core may import them, unless its row is empty.
var leaves = []string{"eventstream", "fsutil", "input", "lazyregexp", "secrets", "version"}

// row narrows what the packages in and below a directory may import of this module. The longest row that names a
// package applies. Directories are written without "internal/".
type row struct {
	pkg     string
	may     string // directories whose packages may be imported
	because string
}

// belowEngine are the packages that all of the engine's may import.
const belowEngine = "core/gpu core/work core/placement core/recall core/queue core/forecast core/elastic " +
	"core/engine/calendar core/engine/inventory core/engine/quota core/engine/registry core/engine/timer"

// table has a row for each layer, and for each package with stricter rules. Tests, and packages made for them, may
// import any package of the module.
var table = []row{
	{"core/gpu", "", "hardware types stand alone"},
	{"core/work", "core/gpu", "requests are expressed in hardware types"},
	{"core/work/remedy", "core/work", "every edge words remedies, so they lie below all of them"},
	{"core/placement", "core/gpu core/work", "fits requests onto GPUs; who is next is not its business"},
	{"core/recall", "core/gpu core/work core/placement", "finds the cheapest victims; the engine decides who is eligible"},
	{"core/queue", "core/gpu core/work", "orders tasks; where they fit is not its business"},
	{"core/forecast", "core/gpu core/work", "predicts from finished tasks alone"},
	{"core/elastic", "core/gpu core/work core/placement core/queue core/forecast", "weighs what waits against what runs"},
	{"core/engine", "core", "the only package that composes the core"},
	{"core/engine/state", belowEngine, "the stores lie below every policy"},
	{"core/engine/filter", belowEngine + " core/engine/state", "it only reads the stores"},
	{"core/engine/lease", belowEngine + " core/engine/state", "it acts for the policies, and knows none"},
	{"core/engine/preempt", belowEngine + " core/engine/state core/engine/filter core/engine/lease", "the cycle calls it"},
	{"core/engine/explain", belowEngine + " core/engine/state core/engine/filter", "it must not reach a component that emits facts"},
	{"core/engine/idle", belowEngine + " core/engine/state core/engine/filter core/engine/lease", "it acts on one running task at a time"},
	{"core/engine/cycle", belowEngine + " core/engine/state core/engine/filter core/engine/lease", "it preempts through an interface, which a baseline can replace"},
	{"core/engine/book", belowEngine + " core/engine/state core/engine/filter core/engine/lease", "it acts before the cycle"},
	{"core/engine/control", belowEngine + " core/engine/state core/engine/filter core/engine/lease core/engine/book core/engine/explain", "it handles requests, and leaves scheduling to the cycle"},

	{"client", "client core/gpu core/work", "other programs import it, and it speaks only the HTTP API"},

	{"journal", "journal", "stores bytes in order; what they mean is the server's business"},
	{"site", "site core/gpu core/work", "applies the desired state; the engine decides it"},
	{"site/driver", "site/driver site/proc core/gpu core/work", "a driver knows its interface, not how programs run"},

	{"models", "models site core/gpu core/work client/apitype", "a client of the pool; what it needs of the server comes by an interface"},
	{"models/cost", "", "figures and arithmetic only"},
	{"models/slo", "", "arithmetic only"},
	{"models/schedule", "core/work models/cost models/layout models/slo models/phase models/schedule", "decides, and so is as pure as the core"},
	{"models/layout", "models/cost", "the planner is a pure function"},
	{"models/control", "core/work models/phase models/layout models/schedule", "the server and the simulator both run it"},
	{"models/selector", "core/work models/schedule", "the server and the simulator both run it"},
	{"models/revision", "core/work", "the server and the simulator both run it"},
	{"models/phase", "core/work", "state lies below the policies"},
	{"models/schedule/ledger", "", "state lies below the policies"},
	{"models/schedule/load", "core/work", "state lies below the policies"},
	{"models/schedule/fairqueue", "core/work", "state lies below the policies"},
	{"models/schedule/event", "core/work models/cost models/phase", "workers use it without the policies"},
	{"models/schedule/capacity", "core/work models/schedule/load", "it decides from values, and sees no engine or worker"},

	{"ray", "ray client site/program core/gpu core/work", "the Ray controller is a client of the API"},
	{"slurm", "slurm client site/proc site/program core/work", "Slurm's commands are clients of the API"},

	{"server", "server slurm/gputype client models site journal core", "everything that one running server needs"},
	{"server/accounting", "core", "adds up what was held; what a report makes of it is not its business"},
	{"server/web", "client core/gpu core/work", "the web UI is a client of the API"},

	{"lab", "lab server client models site journal core", "measures the real thing; nothing below needs it"},
	{"cli", "cli ray slurm client server/config server/datadir models/engine models/hub models/modelfile models/prepare site/parcel site/program core/gpu core/work deploy",
		"a client of the API, never of the engine, the loop or a driver"},
	{"cli/doctor", "cli client models/cost site/checkpoint/protocol site/hostmem core/elastic core/gpu core/work deploy", "a client of the API that reads its GPU probe's results, and compares them with the assumed times"},
	{"cli/hostcheck", "cli client server site/kubernetes journal", "connects doctor to the server's own dependencies"},
	{"cli/journaltool", "cli server site/shim journal", "opens the journal and the data directory itself"},
	{"cli/lab", "cli lab client core/gpu core/work deploy", "runs the simulators and benchmarks"},
	{"cmd", "cmd cli lab slurm client server models site journal core deploy", "the only place that names concrete drivers and runners"},

	{"eventstream", "", "a leaf"},
	{"fsutil", "", "a leaf"},
	{"input", "lazyregexp", "a leaf"},
	{"lazyregexp", "", "a leaf"},
	{"secrets", "fsutil core/work", "a leaf"},
	{"version", "", "a leaf"},
	{"deploy", "", "files for other programs, so that the command line can print them"},
	{"archtest", "", "reads source text, links nothing"},
	{"test", "", "end-to-end tests and their harness"},
}

// below reports whether pkg is folder or lies in it.
func below(pkg, folder string) bool { return pkg == folder || strings.HasPrefix(pkg, folder+"/") }

// rowOf returns the longest row that names a package.
func rowOf(pkg string) (found row, ok bool) {
	for _, r := range table {
		if below(pkg, r.pkg) && len(r.pkg) >= len(found.pkg) {
			found, ok = r, true
		}
	}
	return found, ok
}

// layerOf returns the height of a package's layer, or -1 if it is in none.
func layerOf(pkg string) int {
	return slices.IndexFunc(layers, func(layer string) bool { return below(pkg, layer) })
}

// isCore reports whether the package decides, and so must be pure.
func isCore(pkg string) bool {
	return below(pkg, "core") || below(pkg, "models/schedule") || below(pkg, "models/cost") || pkg == "models/phase" || pkg == "models/control" ||
		pkg == "models/layout" || pkg == "models/revision" || pkg == "models/selector" || pkg == "models/resolve"
}

// isSuite reports whether the package is made for tests (drivertest, podmantest): never for the product.
func isSuite(pkg string) bool {
	return below(pkg, "test") || strings.HasSuffix(pkg, "test") && strings.Contains(pkg, "/") && pkg != "lab/loadtest"
}

// checkImports checks every import against the layers and the table.
func checkImports(t *tree) (found []violation) {
	for _, p := range t.pkgs {
		r, known := rowOf(p.path)
		if !known {
			found = append(found, violation{where: p.dir, what: fmt.Sprintf(
				"package %s is in none of the layers (%s): see internal/archtest/table_test.go", p.path, strings.Join(layers, ", "))})
			continue
		}
		for _, f := range p.files {
			found = append(found, t.checkFileImports(p.path, r, f)...)
		}
	}
	return found
}

// checkFileImports checks the imports of one file of a package that row r holds for.
func (t *tree) checkFileImports(pkg string, r row, f *file) (found []violation) {
	for _, spec := range f.syntax.Imports {
		path := importPath(spec)
		name, ours := modulePackage(path)
		allowed := slices.ContainsFunc(strings.Fields(r.may), func(folder string) bool { return below(name, folder) })
		allowed = allowed || slices.Contains(leaves, name) && !isCore(pkg) && r.may != "" && !slices.Contains(leaves, pkg)
		switch {
		case path == "C" && pkg != "site/driver/nvidia/nvmlhelper":
			found = append(found, t.at(spec.Pos(), "cgo outside the NVML helper: the rest builds with CGO_ENABLED=0 and cross-compiles"))
		case f.test, isSuite(pkg):
		case ours && layerOf(pkg) >= 0 && layerOf(name) > layerOf(pkg):
			found = append(found, t.at(spec.Pos(), "%s may not import %s: an import goes down the layers (%s), never up",
				pkg, name, strings.Join(layers, ", ")))
		case ours && !allowed:
			found = append(found, t.at(spec.Pos(), "%s may not import %s: %s (table in internal/archtest/table_test.go)", pkg, name, r.because))
		case ours && isSuite(name):
			found = append(found, t.at(spec.Pos(), "%s may not import %s: it is made for tests", pkg, name))
		case !ours && isCore(pkg) && strings.Contains(path, "."):
			found = append(found, t.at(spec.Pos(), "core package %s imports third-party %s: the core is the standard library and itself", pkg, path))
		}
	}
	return found
}
