package archtest

import (
	"go/ast"
	"slices"
)

// soleWriters maps each method that changes an engine's phase or its claims on memory to the functions that may call it.
// The compiler already keeps other packages from the fields.
var soleWriters = map[string][]string{
	"Enter":    {"transition"},
	"gpu.Set":  {"book"},
	"host.Set": {"book"},
}

// checkPhaseWriters applies soleWriters, and forbids overwriting a whole Lifecycle.
func checkPhaseWriters(t *tree) (found []violation) {
	for _, p := range t.pkgs {
		if !below(p.path, "models") && p.path != "lab/serving" {
			continue
		}
		for _, f := range p.product() {
			for _, fn := range functions(f) {
				for node := range ast.Preorder(fn) {
					sel, ok := node.(*ast.SelectorExpr)
					if !ok {
						continue
					}
					allowed := soleWriters[sel.Sel.Name]
					if field, ok := sel.X.(*ast.SelectorExpr); ok && allowed == nil {
						allowed = soleWriters[field.Sel.Name+"."+sel.Sel.Name]
					}
					if sel.Sel.Name == "Lifecycle" || allowed != nil && !slices.Contains(allowed, fn.Name.Name) {
						found = append(found, t.at(sel.Pos(), "%s uses %s: only transition writes a phase, and only book a claim", fn.Name.Name, sel.Sel.Name))
					}
				}
			}
		}
	}
	return found
}
