package runner

import (
	"errors"
	"os"
	"slices"
	"testing"
)

func TestParseID(t *testing.T) {
	for _, want := range []ID{{}, {Task: 7, Epoch: 2, Member: 1}, {Task: 1 << 63, Epoch: 1}} {
		if got, ok := ParseID(want.String()); !ok || got != want {
			t.Errorf("%s is read as %+v, %t", want, got, ok)
		}
	}
	for _, name := range []string{"", "cores", "7.2", "7.2.1.0", "7.2.1.run", "7.2.1.3", "07.2.1", " 7.2.1", "7.4294967296.1", ".7.2.1-5"} {
		if id, ok := ParseID(name); ok {
			t.Errorf("%q is read as %s", name, id)
		}
	}
}

func TestIDsIn(t *testing.T) {
	dir := t.TempDir()
	if err := errors.Join(os.Mkdir(dir+"/7.2.1", 0o700), os.Mkdir(dir+"/cores", 0o700)); err != nil {
		t.Fatal(err)
	}
	if got, err := IDsIn(dir); err != nil || !slices.Equal(got, []ID{{Task: 7, Epoch: 2, Member: 1}}) {
		t.Errorf("got %v, %v; want only 7.2.1", got, err)
	}
}
