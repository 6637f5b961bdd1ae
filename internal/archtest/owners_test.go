package archtest

import (
	"go/ast"
	"go/types"
	"maps"
	"path"
	"slices"
	"strings"
)

// enginePackages are the directories of core/engine that share its state.
var enginePackages = []string{"state", "filter", "lease", "preempt", "explain", "idle", "cycle", "book", "control"}

const statePackage = "core/engine/state"

func isEnginePackage(pkg string) bool {
	return path.Dir(pkg) == "core/engine" && slices.Contains(enginePackages, path.Base(pkg))
}

// sharedState are the engine's types that several components can reach.
var sharedState = []string{"Task", "Lease", "Part", "Pool", "Env", "TaskStore", "LeaseStore", "PoolStore", "PassTriggers"}

// checkOwners requires that each field of the engine's shared state is assigned by the methods of
// one type (ADR 22). The compiler cannot, as the fields are exported for others to read.
func checkOwners(t *tree) (found []violation) {
	i := slices.IndexFunc(t.pkgs, func(p *pkg) bool { return p.path == statePackage })
	if i < 0 {
		return nil
	}
	writers := map[*types.Var]map[string]bool{}
	for _, name := range sharedState {
		if o := t.check(t.pkgs[i]).pkg.Scope().Lookup(name); o != nil {
			addFields(writers, o.Type())
		}
	}
	for _, p := range t.pkgs {
		if p.path != "core/engine" && !isEnginePackage(p.path) {
			continue
		}
		for fn := range p.functions() {
			for _, field := range assignedFields(t.check(p).info, fn) {
				if by := writers[field]; by != nil {
					by[path.Base(p.path)+"."+receiverName(fn)] = true
				}
			}
		}
	}
	for _, field := range slices.SortedFunc(maps.Keys(writers), func(a, b *types.Var) int { return int(a.Pos() - b.Pos()) }) {
		if by := slices.Sorted(maps.Keys(writers[field])); len(by) > 1 {
			found = append(found, t.at(field.Pos(), "field %s is assigned by %s: give it one owner", field.Name(), strings.Join(by, " and ")))
		}
	}
	return found
}

// scheduleOwners gives the file that may assign each of the model scheduler's fields on which many policies act.
var scheduleOwners = map[string]string{
	"stale":        "plan_target.go",
	"reservedSlot": "state_model.go",
	"draining":     "state_engine.go",
	"awakeMiB":     "state_footprint.go",
}

// checkScheduleOwners does for those fields what checkOwners does for the engine. The model scheduler's policies are
// methods of the same few types, so an owner there is a file.
func checkScheduleOwners(t *tree) (found []violation) {
	i := slices.IndexFunc(t.pkgs, func(p *pkg) bool { return p.path == "models/schedule" })
	if i < 0 {
		return nil
	}
	info := t.check(t.pkgs[i]).info
	for _, f := range t.pkgs[i].product() {
		name := path.Base(t.fset.File(f.syntax.Pos()).Name())
		for _, decl := range f.syntax.Decls {
			fn, ok := decl.(*ast.FuncDecl)
			if !ok {
				continue
			}
			for _, field := range assignedFields(info, fn) {
				if owner := scheduleOwners[field.Name()]; owner != "" && owner != name {
					found = append(found, t.at(fn.Pos(), "%s assigns %s: call a method in %s", fn.Name.Name, field.Name(), owner))
				}
			}
		}
	}
	return found
}

// addFields registers the fields of a struct, and those of the structs that it embeds by value. An embedded struct of
// another package counts as one field, since its own fields are also those of plain values, such as a proposed work.Part.
func addFields(writers map[*types.Var]map[string]bool, t types.Type) {
	s, ok := t.Underlying().(*types.Struct)
	if !ok {
		return
	}
	for field := range s.Fields() {
		switch _, isFunc := field.Type().(*types.Signature); {
		case isFunc: // It is wiring, not state.
		case !field.Embedded() || isForeignValue(field):
			writers[field] = map[string]bool{}
		case field.Name() != "taskCaches": // Any component may reset a cache.
			addFields(writers, field.Type())
		}
	}
}

func isForeignValue(field *types.Var) bool {
	named, ok := field.Type().(*types.Named)
	return ok && named.Obj().Pkg() != field.Pkg()
}

// embeddedOnTheWay lists the embedded fields through which a selector reaches a promoted field.
func embeddedOnTheWay(selection *types.Selection) (fields []*types.Var) {
	if selection == nil {
		return nil
	}
	owner, indexes := selection.Recv(), selection.Index()
	for _, i := range indexes[:len(indexes)-1] {
		if pointer, ok := owner.Underlying().(*types.Pointer); ok {
			owner = pointer.Elem()
		}
		field := owner.Underlying().(*types.Struct).Field(i)
		fields = append(fields, field)
		owner = field.Type()
	}
	return fields
}

// assignedFields lists the fields that a function assigns, whole or in part, except in local copies.
func assignedFields(info *types.Info, fn *ast.FuncDecl) (fields []*types.Var) {
	var target func(ast.Expr)
	target = func(x ast.Expr) {
		switch x := ast.Unparen(x).(type) {
		case *ast.IndexExpr:
			target(x.X)
		case *ast.SelectorExpr:
			owner := info.TypeOf(x.X)
			if owner == nil { // It comes from a third party's package, which is not checked.
				return
			}
			_, byValue := owner.Underlying().(*types.Struct)
			if _, isCopy := x.X.(*ast.Ident); byValue && isCopy {
				return
			}
			if field, ok := info.Uses[x.Sel].(*types.Var); ok {
				fields = append(fields, field)
			}
			fields = append(fields, embeddedOnTheWay(info.Selections[x])...)
			if byValue {
				target(x.X)
			}
		}
	}
	ast.Inspect(fn, func(n ast.Node) bool {
		switch n := n.(type) {
		case *ast.AssignStmt:
			for _, x := range n.Lhs {
				target(x)
			}
		case *ast.IncDecStmt:
			target(n.X)
		case *ast.CallExpr:
			if name, ok := n.Fun.(*ast.Ident); ok && (name.Name == "clear" || name.Name == "delete") {
				target(n.Args[0])
			}
		}
		return true
	})
	return fields
}

// receiverName is the type of which fn is a method, or else the name of fn.
func receiverName(fn *ast.FuncDecl) string {
	if fn.Recv == nil {
		return fn.Name.Name
	}
	name, _, _ := strings.Cut(strings.TrimPrefix(types.ExprString(fn.Recv.List[0].Type), "*"), "[")
	return name
}
