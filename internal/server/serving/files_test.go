package serving

import "testing"

func TestTimedOutRefreshKeepsOldEntry(t *testing.T) {
	f := newFileReader(func() {})
	var files fileMetadata
	read := func() fileMetadata { return files }
	old := f.get("m", read)
	<-old.done
	files.err = errReading
	f.refresh("m", old)
	if f.current("m") != old {
		t.Error("the old entry is gone")
	}
	<-f.get("other", read).done
	if f.current("other") != nil {
		t.Error("a first read that timed out is cached")
	}
}
