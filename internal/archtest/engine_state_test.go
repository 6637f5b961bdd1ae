package archtest

import (
	"go/ast"
	"go/types"
	"path"
	"reflect"
	"slices"
)

// handedOut are the state's types that the engine's queries return by pointer.
var handedOut = []string{"Task", "Lease", "Part", "Reservation"}

// checkEngineState keeps the engine's state from all other packages. They get tasks and leases through the engine's aliases,
// and may read what a snapshot has. They may assign none of it, nor use the other fields, which lead to the stores. No
// method that they can call may assign a field either.
func checkEngineState(t *tree) (found []violation) {
	stored := t.stateFields()
	for _, p := range t.pkgs {
		if p.path == statePackage {
			found = append(found, t.exportedMutators(p, stored)...)
		}
		if below(p.path, "core/engine") {
			continue
		}
		usesEngine := false
		for _, f := range p.product() {
			for _, spec := range f.syntax.Imports {
				name, _ := modulePackage(importPath(spec))
				usesEngine = usesEngine || name == "core/engine"
				if isEnginePackage(name) {
					found = append(found, t.at(spec.Pos(), "%s is the engine's own: import core/engine, and add an alias there", name))
				}
			}
		}
		if !usesEngine {
			continue
		}
		info := t.check(p).info
		for fn := range p.functions() {
			for _, field := range assignedFields(info, fn) {
				if stored[field] {
					found = append(found, t.at(fn.Pos(), "%s assigns the engine's field %s: apply an event instead", fn.Name.Name, field.Name()))
				}
			}
			for node := range ast.Preorder(fn) {
				if name, ok := node.(*ast.Ident); ok {
					field, _ := info.Uses[name].(*types.Var)
					if isStored, isState := stored[field]; isState && !isStored {
						found = append(found, t.at(name.Pos(), "field %s is the engine's own: add a query to the engine", name.Name))
					}
				}
			}
		}
	}
	return found
}

// exportedMutators finds the exported methods of the handedOut types that assign one of their fields.
func (t *tree) exportedMutators(p *pkg, fields map[*types.Var]bool) (found []violation) {
	for fn := range p.functions() {
		if !fn.Name.IsExported() || !slices.Contains(handedOut, receiverName(fn)) {
			continue
		}
		for _, field := range assignedFields(t.check(p).info, fn) {
			if _, isState := fields[field]; isState {
				found = append(found, t.at(fn.Pos(), "any caller of the engine can call %s, which assigns %s: make it a function", fn.Name.Name, field.Name()))
			}
		}
	}
	return found
}

// stateFields tells for each field of the state's types that the engine hands out whether a snapshot has it.
func (t *tree) stateFields() map[*types.Var]bool {
	stored := map[*types.Var]bool{}
	var add func(types.Type)
	add = func(typ types.Type) {
		s, ok := typ.Underlying().(*types.Struct)
		for i := 0; ok && i < s.NumFields(); i++ {
			if f := s.Field(i); f.Embedded() {
				add(f.Type())
			} else if f.Pkg().Name() == path.Base(statePackage) { // Others, such as work.Part's, are also those of plain values.
				stored[f] = reflect.StructTag(s.Tag(i)).Get("json") != "-"
			}
		}
	}
	if i := slices.IndexFunc(t.pkgs, func(p *pkg) bool { return p.path == statePackage }); i >= 0 {
		for _, name := range handedOut {
			if o := t.check(t.pkgs[i]).pkg.Scope().Lookup(name); o != nil {
				add(o.Type())
			}
		}
	}
	return stored
}
