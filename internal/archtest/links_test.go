package archtest

import (
	"fmt"
	"slices"
	"strings"
)

// helperProcesses are the packages whose code runs in a process of its own (ARCHITECTURE.md).
const helperProcesses = "site/shim site/driver/nvidia/nvmlhelper site/checkpoint/cudahelper models/worker slurm/stepd"

// serverSide is what only the server's process needs.
const serverSide = "core/engine journal/... server server/loop server/api site/local site/runner/process site/kubernetes/... " +
	"site/driver/nvidia models/endpoint models/worker/client"

// linkRules say what packages must not link, directly or through others. A name stands for one package, and with
// "/..." for those below it too. Third-party packages count where a package of this module imports them.
var linkRules = []struct{ pkgs, never, because string }{
	{"cli", serverSide + " lab/... cli/admin cli/lab cli/top ray k8s.io/... charm.land/... google.golang.org/protobuf/...",
		"client commands only call the API"},
	{"slurm/...", serverSide + " cli/...", "Slurm's commands only call the API"},
	{"server/... site/local site/runner/process site/runner/podman site/kubernetes/... site/driver/nvidia site/freeze models/endpoint",
		helperProcesses, "the server shares only a protocol package with a helper process"},
	{helperProcesses, serverSide, "a helper process shares only a protocol package with the server"},
	{"site/shim site/runner/process", "github.com/goccy/go-yaml/... input", "what starts programs as root parses no YAML"},
	{"site/kubernetes/...", "site/runner/process", "pods are not local processes"},
}

// checkLinks applies linkRules to the transitive imports of product files.
func checkLinks(t *tree) (found []violation) {
	imports := map[string][]string{}
	for _, p := range t.pkgs {
		for _, f := range p.product() {
			for _, spec := range f.syntax.Imports {
				name, _ := modulePackage(importPath(spec))
				imports[p.path] = append(imports[p.path], name)
			}
		}
	}
	for _, rule := range linkRules {
		for _, p := range t.pkgs {
			if !matches(rule.pkgs, p.path) || isSuite(p.path) {
				continue
			}
			if chain := importChain(imports, p.path, rule.never, map[string]bool{}); chain != nil {
				found = append(found, violation{p.dir, fmt.Sprintf("%s links %s: %s", p.path, strings.Join(chain, " -> "), rule.because)})
			}
		}
	}
	return found
}

// importChain returns a chain of imports from a package to one that matches, or nil.
func importChain(imports map[string][]string, from, patterns string, seen map[string]bool) []string {
	for _, next := range imports[from] {
		if matches(patterns, next) {
			return []string{next}
		}
		if !seen[next] {
			seen[next] = true
			if rest := importChain(imports, next, patterns, seen); rest != nil {
				return append([]string{next}, rest...)
			}
		}
	}
	return nil
}

func matches(patterns, pkg string) bool {
	return slices.ContainsFunc(strings.Fields(patterns), func(pattern string) bool {
		dir, andBelow := strings.CutSuffix(pattern, "/...")
		return pkg == dir || andBelow && below(pkg, dir)
	})
}
