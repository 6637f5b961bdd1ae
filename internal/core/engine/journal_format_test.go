package engine

import (
	"fmt"
	"reflect"
	"strings"
	"testing"

	"github.com/gpupool/gpupool/internal/core/engine/state"
	"github.com/gpupool/gpupool/internal/core/work"
)

func TestNewerFormatIsRefused(t *testing.T) {
	want := fmt.Sprintf("has data format %d, and this gpupool reads formats up to %d: a newer release wrote it", Format+1, Format)
	_, _, recordErr := Decode(fmt.Appendf(nil, `{"at":1,"k":"task.held","f":{"task":1},"v":%d}`, Format+1))
	_, snapshotErr := Restore(testConfig(), fmt.Appendf(nil, `{"tasks":"of another type","version":%d}`, Format+1))
	for _, err := range []error{recordErr, snapshotErr} {
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
}

func TestFormat11ParkThatResumes(t *testing.T) {
	record := fmt.Appendf(nil, `{"at":1,"k":%q,"f":{"idle_since":5,"resumes":true},"v":11}`, Suspending{}.Kind())
	if _, f, err := Decode(record); err != nil || f != (Suspending{IdleSince: 5, LegacyResumes: true}) {
		t.Errorf("got %+v, %v", f, err)
	}
}

// TestFormat1Moves: format 1 listed the tasks that agreed to move as victims, with a flag.
func TestFormat1Moves(t *testing.T) {
	_, f, err := Decode([]byte(`{"at":1,"k":"task.reserved","f":{"task":1,"victims":[2],"moving":true}}`))
	if want := (ReservationSet{Task: 1, OtherVictims: []work.TaskID{2}}); err != nil || !reflect.DeepEqual(f, want) {
		t.Errorf("got %+v, %v, want %+v", f, err, want)
	}
	s := state.Snapshot{SmallState: state.SmallState{PoolStates: []state.PoolState{{Reservations: []*Reservation{{ReclaimVictims: []work.TaskID{2}}, {ReclaimVictims: []work.TaskID{3}}}}}}}
	err = migrateFormat1(&s, []byte(`{"lines":[{"kept":[{"moving":true},{}]}]}`))
	if want := []*Reservation{{OtherVictims: []work.TaskID{2}}, {ReclaimVictims: []work.TaskID{3}}}; err != nil || !reflect.DeepEqual(s.PoolStates[0].Reservations, want) {
		t.Errorf("got %+v, %v", s.PoolStates[0].Reservations, err)
	}
}

// TestFormat1HostAway: format 1 did not store since when a host is away, which must not read as 1970.
func TestFormat1HostAway(t *testing.T) {
	e, err := Restore(testConfig(), []byte(`{"version":1,"now":1800000000000000000,"pools":[{"name":"p","mode":"static"}],"hosts":[{"info":{"name":"h"},"pool":"p"}]}`))
	if err != nil {
		t.Fatal(err)
	}
	if since, _ := e.inventory.DownSince(0); since != e.Now() {
		t.Errorf("DownSince = %v, want the time of the snapshot, %v", since, e.Now())
	}
}
