package protocol

import (
	"errors"
	"os"
	"testing"
)

// A second start of a member reserves its files again, perhaps while its shim writes one.
func TestReserveKeepsWhatIsBeingWritten(t *testing.T) {
	d, code := Dir(t.TempDir()), 0
	block := d.Path("." + FileExit)
	err := errors.Join(os.WriteFile(block, []byte("3"), 0o600), d.Reserve(FileExit), os.Rename(block, d.Path(FileExit)), d.Read(FileExit, &code))
	if err != nil || code != 3 {
		t.Errorf("read %d, %v", code, err)
	}
}
