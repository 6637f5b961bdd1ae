package redis

import (
	"encoding/hex"
	"encoding/json"
	"errors"
	"io/fs"
	"os"

	"github.com/gpupool/gpupool/internal/fsutil"
	"github.com/gpupool/gpupool/internal/journal"
)

// watermarkFile stores, on the server's own disk, the last record known to be acknowledged (the watermark).
// If Redis lacks that record after a restart, it has been rolled back to older data. The file lags by up to a second,
// which can hide a small rollback but never causes a false alarm.
type watermarkFile struct {
	Acknowledged uint64 `json:"acknowledged"` // the record's sequence number
	Chain        string `json:"chain"`        // the hash of the record and all before it, in hexadecimal
}

// loadWatermark reads the watermark file, if there is one.
func (j *Journal) loadWatermark() error {
	if j.opts.WatermarkFile == "" {
		return nil
	}
	b, err := os.ReadFile(j.opts.WatermarkFile)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	var f watermarkFile
	if err == nil {
		err = json.Unmarshal(b, &f)
	}
	c, hexErr := hex.DecodeString(f.Chain)
	if err = errors.Join(err, hexErr); err != nil {
		return journal.Wrapf(err, journal.ErrFailed, "cannot read the journal's last acknowledged position from %s (%s): "+
			"remove the file if you are sure that Redis was not restored to older data", j.opts.WatermarkFile, err)
	}
	j.mu.Lock()
	defer j.mu.Unlock()
	if f.Acknowledged >= j.savedWatermark.seq { // A slower server may have overwritten a newer value.
		j.savedWatermark = position{f.Acknowledged, chainHash(c)}
	}
	return nil
}

// saveWatermark writes the watermark file if the watermark has advanced.
func (j *Journal) saveWatermark() {
	j.mu.Lock()
	acked, saved := j.watermark, j.savedWatermark
	if acked.seq > saved.seq {
		j.savedWatermark = acked
	}
	j.mu.Unlock()
	if j.opts.WatermarkFile == "" || acked.seq <= saved.seq {
		return
	}
	b, _ := json.Marshal(watermarkFile{acked.seq, hex.EncodeToString([]byte(acked.chain))}) // A number and a string always encode.
	if err := fsutil.WriteFile(j.opts.WatermarkFile, append(b, '\n'), 0o600); err != nil {
		j.opts.Log.Warn("cannot save the journal's position: after a restart, a rollback of Redis would go undetected", "err", err)
	}
}
