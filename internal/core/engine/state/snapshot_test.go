package state

import (
	"reflect"
	"testing"
)

// The engine's packages share fields by exporting them. Without a tag, such a field would enter the snapshots or the journal.
func TestEachExportedFieldSaysWhetherItIsStored(t *testing.T) {
	snapshot := reflect.TypeFor[Snapshot]()
	var check func(reflect.Type)
	check = func(typ reflect.Type) {
		switch kind := typ.Kind(); {
		case kind == reflect.Pointer || kind == reflect.Slice || kind == reflect.Map:
			check(typ.Elem())
		case kind == reflect.Struct && typ.PkgPath() == snapshot.PkgPath():
			for f := range typ.Fields() {
				switch tag := f.Tag.Get("json"); {
				case f.IsExported() && !f.Anonymous && tag == "":
					t.Errorf(`%s.%s has no tag: give it a key, or json:"-"`, typ, f.Name)
				case (f.IsExported() || f.Anonymous) && tag != "-":
					check(f.Type)
				}
			}
		}
	}
	check(snapshot)
	for _, fact := range FactTypes {
		check(fact)
	}
}
