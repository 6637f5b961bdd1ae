package engine

import (
	"reflect"
	"testing"

	"github.com/gpupool/gpupool/internal/core/engine/state"
)

// The engine's packages share fields by exporting them. Without a tag, such a field would enter the snapshots.
func TestEachExportedFieldSaysWhetherItIsStored(t *testing.T) {
	for _, stored := range []any{state.Task{}, state.Lease{}, state.Part{}, state.PoolState{}, state.Reservation{}} {
		typ := reflect.TypeOf(stored)
		for _, f := range reflect.VisibleFields(typ) {
			if f.IsExported() && !f.Anonymous && f.Tag.Get("json") == "" {
				t.Errorf(`%s.%s has no tag: give it a key, or json:"-"`, typ, f.Name)
			}
		}
	}
}
