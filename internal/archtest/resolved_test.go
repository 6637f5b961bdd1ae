package archtest

import (
	"go/ast"
	"go/types"
	"slices"
	"strings"
)

const resolvePackage = "models/resolve"

// checkResolved requires that only package resolve writes to a model that it has returned. Many goroutines share one, and
// its fields are exported because copying them for each request would cost too much.
func checkResolved(t *tree) (found []violation) {
	for _, p := range t.pkgs {
		if p.path == resolvePackage || isSuite(p.path) || !slices.ContainsFunc(mayHoldModels, func(folder string) bool { return below(p.path, folder) }) {
			continue
		}
		info := t.typesOf(p)
		for fn := range p.functions() {
			ast.Inspect(fn, func(n ast.Node) bool {
				var targets []ast.Expr
				switch n := n.(type) {
				case *ast.AssignStmt:
					targets = n.Lhs
				case *ast.IncDecStmt:
					targets = []ast.Expr{n.X}
				}
				for _, x := range targets {
					if isInResolvedModel(info, x) {
						found = append(found, t.at(x.Pos(), "%s belongs to a resolved model: derive it in %s", types.ExprString(x), resolvePackage))
					}
				}
				return true
			})
		}
	}
	return found
}

// mayHoldModels spares the other packages their type check.
var mayHoldModels = []string{"models/endpoint", "models/openai", "server/serving", "server/modeladvice", "lab/serving"}

// isInResolvedModel reports whether an expression reaches its value through a *resolve.Model.
func isInResolvedModel(info *types.Info, x ast.Expr) bool {
	var owner ast.Expr
	switch x := ast.Unparen(x).(type) {
	case *ast.SelectorExpr:
		owner = x.X
	case *ast.IndexExpr:
		owner = x.X
	case *ast.StarExpr:
		owner = x.X
	default:
		return false
	}
	p, isPointer := info.TypeOf(owner).(*types.Pointer)
	return isPointer && strings.HasSuffix(p.Elem().String(), resolvePackage+".Model") || isInResolvedModel(info, owner)
}
