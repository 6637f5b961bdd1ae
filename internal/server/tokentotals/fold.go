package tokentotals

import (
	"cmp"
	"encoding/json"
	"errors"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/server/accounting"
	"github.com/gpupool/gpupool/internal/server/audit"
	"github.com/gpupool/gpupool/internal/server/datadir"
)

// folder changes the files. It exists while the directory's lock is held.
type folder struct {
	dir      string
	log      *slog.Logger
	ix       *index
	segments audit.Segments
}

// entry is a line of the log.
type entry struct {
	apitype.KeyUsage
	at       time.Time
	from, to int64
}

// scan calls visit for each request between two offsets. It returns the end of the last whole line.
func (ix *index) scan(s audit.Segment, from, to int64, visit func(entry) error) (int64, error) {
	for text, err := range s.Lines(from, to) {
		if err != nil {
			return from, err
		}
		end := from + int64(len(text))
		var r apitype.ModelRequest
		if json.Unmarshal(text, &r) == nil && r.At.Unix() > 0 { // Skip a line that a crash has torn.
			r.Tenant = ix.tenantOf(r)
			if err := visit(entry{usageOf(r), r.At, from, end}); err != nil {
				return from, err
			}
		}
		from = end
	}
	return from, nil
}

func emptyDay() *day { return &day{Sources: map[string]extent{}} }

// open prepares d for add and store.
func (d *day) open() *day {
	d.sums = table{}
	for _, u := range d.rows {
		d.sums.add(u)
	}
	return d
}

// add counts a line of a segment, unless the day has it already.
func (d *day) add(segment string, e entry) {
	source, known := d.Sources[segment]
	if e.from < source.To {
		return
	}
	if !known {
		source.From = e.from
	}
	source.To = e.to
	source.include(e.at)
	d.Sources[segment] = source
	d.include(e.at)
	d.sums.add(e.KeyUsage)
}

func (f *folder) store(date string, d *day) error {
	d.rows = d.sums.sorted()
	f.ix.addDay(date)
	return d.write(f.dir, date)
}

// begin folds what was logged before a start, and records what that lacks.
func (f *folder) begin(s *start) error {
	ix := f.ix
	backedUp := ix.BackedUp
	ix.beginAfterRestore(s)
	ix.beginAfterFullDisk(s)
	lastFolded := ix.Span.Last
	if err := f.foldAll(func(x audit.Segment) int64 { return s.sizes[x.ID] }); err != nil {
		return err
	}
	if !backedUp.IsZero() && ix.Span.Last.After(backedUp) { // The log has survived the restore, unlike the usage of all time.
		ix.addGap(gap{backedUp, ix.Span.Last, unsaved})
	}
	missing := volume{max(s.allTime.Requests-ix.Folded.Requests, 0), max(s.allTime.Tokens-ix.Folded.Tokens, 0)}
	known := cmp.Or(ix.Missing, &volume{})
	switch {
	case missing.Requests <= known.Requests && missing.Tokens <= known.Tokens:
	case ix.Missing == nil || lastFolded.IsZero(): // These are the first totals, as after an upgrade.
		ix.addGap(gap{To: cmp.Or(ix.Span.First, s.at).Add(-1), Cause: rotated})
	default:
		ix.addGap(gap{lastFolded, s.at, rotated})
	}
	ix.Missing = &missing
	ix.beginTerm(s)
	return ix.write(f.dir)
}

// foldAll folds each segment up to an offset.
func (f *folder) foldAll(end func(audit.Segment) int64) error {
	for _, s := range f.segments {
		if err := f.fold(s, end(s)); err != nil {
			return err
		}
	}
	return f.prune()
}

// fold writes the log, the days and the index to the disk in that order, so that none is ahead of its source.
func (f *folder) fold(s audit.Segment, end int64) (err error) {
	folded := f.ix.Segments[s.ID]
	if folded.To >= end {
		return nil
	}
	days := map[string]*day{}
	folded.To, err = f.ix.scan(s, folded.To, end, func(e entry) error {
		date := dateOf(e.at)
		if days[date] == nil {
			d, err := f.loadDay(date)
			if err != nil {
				return err
			}
			days[date] = d.open()
		}
		days[date].add(s.ID, e)
		folded.include(e.at)
		f.ix.Span.include(e.at)
		f.ix.Folded.Requests++
		f.ix.Folded.Tokens += e.Prompt + e.Answer
		return nil
	})
	if err := cmp.Or(err, s.Sync()); err != nil {
		return err
	}
	for date, d := range days { // map order is irrelevant: the files are independent
		if err := f.store(date, d); err != nil {
			return err
		}
	}
	f.ix.Segments[s.ID] = folded
	return f.ix.write(f.dir)
}

// prune writes the index, and deletes the oldest days. It goes by their number, so that a wrong clock deletes nothing.
func (f *folder) prune() error {
	old := f.ix.Days[:max(len(f.ix.Days)-accounting.RetentionDays, 0)]
	f.ix.Days = f.ix.Days[len(old):]
	for _, date := range old {
		f.ix.addGap(gap{To: wholeDay(date).Last, Cause: expired})
	}
	if err := f.ix.write(f.dir); err != nil {
		return err
	}
	for _, date := range old {
		_ = os.Remove(dayFile(f.dir, date)) // A file that stays is not read again.
	}
	return nil
}

// removeTenant renames the tenant's rows on all days, whatever their dates. No request of a later tenant is folded before
// it has succeeded.
func (f *folder) removeTenant(name string, at time.Time) error {
	f.ix.Removed[name], f.ix.Renamed[name] = at, false
	if err := f.ix.write(f.dir); err != nil {
		return err
	}
	for _, date := range slices.Clone(f.ix.Days) {
		d, err := f.loadDay(date)
		if err != nil {
			return err
		}
		if !slices.ContainsFunc(d.rows, func(u apitype.KeyUsage) bool { return u.Tenant == name }) {
			continue
		}
		for i, u := range d.rows {
			if u.Tenant == name {
				d.rows[i].Tenant += removedSuffix
			}
		}
		if err := f.store(date, d.open()); err != nil {
			return err
		}
	}
	f.ix.Renamed[name] = true
	return f.ix.write(f.dir)
}

// loadDay reads a day. If its file is damaged or lost, it makes a new one from what the log still has.
func (f *folder) loadDay(date string) (*day, error) {
	d, err := readDay(f.dir, date, nil)
	switch {
	case errors.Is(err, errDamaged):
		if err := f.setAside(dayFile(f.dir, date), err); err != nil {
			return nil, err
		}
	case !errors.Is(err, fs.ErrNotExist):
		return d, err
	case !slices.Contains(f.ix.Days, date):
		return emptyDay(), nil
	default:
		f.log.Error("a file of daily model usage is missing, and is rebuilt as far as the request log goes", "file", dayFile(f.dir, date))
	}
	return f.rebuild(date)
}

func (f *folder) rebuild(date string) (*day, error) {
	d := emptyDay().open()
	p := Period{startOf(date), startOf(date).AddDate(0, 0, 1)}
	d.Partial = !f.ix.RotatedUntil.Before(p.Since)
	for _, s := range f.segments {
		folded := f.ix.Segments[s.ID]
		if !p.overlaps(folded.span) {
			continue
		}
		_, err := f.ix.scan(s, 0, folded.To, func(e entry) error {
			if p.contains(e.at) {
				d.add(s.ID, e)
			}
			return nil
		})
		if err != nil {
			return nil, err
		}
	}
	return d, f.store(date, d)
}

// loadIndex reads the index. If it is damaged or lost, the days are still there, but what they lack is not known.
func (f *folder) loadIndex() (err error) {
	f.ix, err = readIndex(f.dir)
	if errors.Is(err, errDamaged) {
		err = f.setAside(filepath.Join(f.dir, indexFile), err)
	}
	if err != nil || f.ix.stored != nil {
		return err
	}
	files, err := os.ReadDir(f.dir)
	if err != nil {
		return err
	}
	for _, file := range files {
		if date := strings.TrimSuffix(strings.TrimPrefix(file.Name(), dayPrefix), daySuffix); !startOf(date).IsZero() {
			f.ix.addDay(date)
			f.ix.addGap(gap{To: time.Now(), Cause: lostIndex})
		}
	}
	return f.ix.write(f.dir)
}

func (f *folder) setAside(file string, damage error) error {
	kept, err := datadir.SetAside(file)
	if err == nil {
		f.log.Error("a file of daily model usage is damaged, and is rebuilt as far as the request log goes; a backup has the rest",
			"file", file, "kept_as", kept, "err", damage)
	}
	return err
}
