package archtest

import (
	"go/ast"
	"path"
	"slices"
	"strings"
)

// liveState lists the types that expose the engine's mutable state, and the functions that return them.
var liveState = map[string][]string{
	"core/engine":       {"Engine", "Task", "Lease", "Part", "New", "Restore"},
	"server/loop":       {"Writer", "NewWriter", "Recover"},
	"server/loop/query": {"State"},
}

// liveStateUsers lists the directories and files of the server layer that may use liveState.
var liveStateUsers = []string{
	"server/loop",
	"server/accounting", "server/rollout", // run inside the loop's writer
	"server/backup", "server/inspect", // replay a journal into an engine of their own
	"server/lifecycle", "server/access/shells.go", // are seeded before the loop starts
}

// checkStateAccess keeps the engine out of the server's handlers and services. A closure has to name the types
// of its parameters, so this also restricts Loop.Inspect.
func checkStateAccess(t *tree) (found []violation) {
	for _, p := range t.pkgs {
		for _, f := range p.product() {
			name := strings.TrimPrefix(t.fset.Position(f.syntax.Package).Filename, "internal/")
			if !below(name, "server") || slices.ContainsFunc(liveStateUsers, func(user string) bool { return below(name, user) }) {
				continue
			}
			forbidden := map[string][]string{} // by the import's local name
			for _, spec := range f.syntax.Imports {
				imported, _ := modulePackage(importPath(spec))
				local := path.Base(imported)
				if spec.Name != nil {
					local = spec.Name.Name
				}
				forbidden[local] = liveState[imported]
			}
			for node := range ast.Preorder(f.syntax) {
				sel, ok := node.(*ast.SelectorExpr)
				if !ok {
					continue
				}
				if x, ok := sel.X.(*ast.Ident); ok && slices.Contains(forbidden[x.Name], sel.Sel.Name) {
					found = append(found, t.at(sel.Pos(), "%s.%s is live state: add a query to server/loop/query instead", x.Name, sel.Sel.Name))
				}
			}
		}
	}
	return found
}
