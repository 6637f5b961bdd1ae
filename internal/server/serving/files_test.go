package serving

import (
	"testing"

	"github.com/gpupool/gpupool/internal/models/resolve"
)

func TestTimedOutRefreshKeepsOldEntry(t *testing.T) {
	f := newFileReader(func() {})
	var files resolve.Files
	read := func() resolve.Files { return files }
	old := f.get("m", read)
	<-old.done
	files.Err = resolve.ErrReading
	f.refresh("m")
	if f.current("m") != old {
		t.Error("the old entry is gone")
	}
	<-f.get("other", read).done
	if f.current("other") != nil {
		t.Error("a first read that timed out is cached")
	}
}
