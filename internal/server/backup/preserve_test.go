package backup

import (
	"errors"
	"testing"

	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
)

func TestCarriedIntoSnapshot(t *testing.T) {
	was := preservedState{LastTask: 3, Tokens: []work.Token{{ID: "revoked"}, {ID: "rotated", Hash: "old"}}}
	now := preservedState{LastTask: 9, Tokens: []work.Token{{ID: "rotated", Hash: "new"}, {ID: "later"}}}
	snapshot, err1 := engine.New(engine.Config{}).Snapshot()
	snapshot, err2 := was.merge(now).applyTo(snapshot)
	e, err3 := engine.Restore(engine.Config{}, snapshot)
	if err := errors.Join(err1, err2, err3); err != nil {
		t.Fatal(err)
	}
	if tokens := e.Tokens(); e.LastTask() != 9 || len(tokens) != 1 || tokens[0].Hash != "new" {
		t.Errorf("the last task is %d, and the tokens are %+v", e.LastTask(), tokens)
	}
}
