package openai

import (
	"strconv"
	"testing"
)

func TestStoredIndexIsBounded(t *testing.T) {
	var index storedIndex
	for i := range 2*storedIndexSize - 1 {
		if err := index.add("", &storedResponse{ID: strconv.Itoa(i)}); err != nil {
			t.Fatal(err)
		}
	}
	dir := t.TempDir()
	for _, id := range []string{"cut back", "appended"} {
		if err := index.add(dir, &storedResponse{ID: id}); err != nil {
			t.Fatal(err)
		}
	}
	var reread storedIndex
	for id, want := range map[string]bool{"0": false, strconv.Itoa(storedIndexSize): true, "cut back": true, "appended": true} {
		if r, err := reread.find(dir, id); err != nil || (r != nil) != want || (index.byID[id] != nil) != want {
			t.Errorf("response %q: got %v, %v", id, r, err)
		}
	}
}
