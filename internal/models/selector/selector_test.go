package selector

import (
	"fmt"
	"maps"
	"math"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/schedule"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

type outlooks map[string]schedule.Outlook

func (all outlooks) of(target string) schedule.Outlook { return all[target] }

func waits(seconds int) schedule.Outlook {
	return schedule.Outlook{Wait: time.Duration(seconds) * time.Second, Admits: seconds == 0, Awake: seconds == 0}
}

func failing() schedule.Outlook { return schedule.Outlook{Wait: math.MaxInt64, Failing: true} }

func at(d time.Duration) work.Time { return work.Time(1).Add(d) }

func TestChoose(t *testing.T) {
	const none, usual = -1, 5 * time.Second
	for what, c := range map[string]struct {
		a, b, c        schedule.Outlook
		patience       time.Duration
		previous, want string
	}{
		"the first is awake":            {waits(0), waits(0), waits(0), usual, "", "a []"},
		"it is worth its wait":          {waits(5), waits(0), waits(0), usual, "", "a []"},
		"it is not":                     {waits(6), waits(3), waits(0), usual, "", "b [{a slow}]"},
		"all are slow":                  {waits(64), waits(60), waits(90), usual, "", "a []"},
		"only failures count":           {waits(600), waits(0), waits(0), none, "", "a []"},
		"a failure does":                {failing(), waits(600), waits(0), none, "", "b [{a failing}]"},
		"all fail":                      {failing(), failing(), failing(), usual, "c", "a []"},
		"a conversation stays":          {waits(0), waits(10), waits(0), usual, "b", "b [{a conversation}]"},
		"unless it would wait for long": {waits(0), waits(11), waits(0), usual, "b", "a []"},
		"or longer than its patience":   {waits(0), waits(20), waits(0), 20 * time.Second, "b", "b [{a conversation}]"},
		"or its target fails":           {waits(9), failing(), waits(0), usual, "b", "c [{a slow} {b failing}]"},
		"or has left the list":          {waits(0), waits(0), waits(0), usual, "gone", "a []"},
	} {
		target, skipped := Choose(Request{[]string{"a", "b", "c"}, c.patience, c.previous}, outlooks{"a": c.a, "b": c.b, "c": c.c}.of)
		unittest.Equal(t, what, fmt.Sprint(target, " ", skipped), c.want)
	}
}

func TestAwakeTargetCostsOneOutlook(t *testing.T) {
	var asked []string
	Choose(Request{Order: []string{"a", "b"}}, func(name string) schedule.Outlook { asked = append(asked, name); return waits(0) })
	unittest.Equal(t, "asked", asked, []string{"a"})
}

func TestMove(t *testing.T) {
	overdue := waits(60)
	overdue.Overdue = true
	for what, c := range map[string]struct {
		a, b             schedule.Outlook
		patience, queued time.Duration
		want             string
	}{
		"too early":                {waits(60), waits(0), 0, 9 * time.Second, " "},
		"due":                      {waits(60), waits(0), 0, 10 * time.Second, "b queued"},
		"within its patience":      {waits(60), waits(0), time.Minute, 59 * time.Second, " "},
		"the other would wait too": {waits(60), waits(1), 0, time.Hour, " "},
		"its start hangs":          {overdue, waits(49), 0, time.Minute, "b queued"},
		"the other is no quicker":  {overdue, waits(50), 0, time.Minute, " "},
		"only failures count":      {waits(60), waits(0), -1, time.Hour, " "},
		"its target fails":         {failing(), waits(60), -1, 0, "b failing"},
		"both fail":                {failing(), failing(), 0, time.Hour, " "},
	} {
		target, reason := Move(Request{Order: []string{"a", "b"}, Patience: c.patience}, "a", c.queued, outlooks{"a": c.a, "b": c.b}.of)
		unittest.Equal(t, what, target+" "+reason, c.want)
	}
}

// Whatever the outlooks, a model of the split gets only the buckets of its share.
func TestSplitNeverExceedsItsShare(t *testing.T) {
	for seed := range uint64(200) {
		rng := rand.New(rand.NewPCG(seed, 150))
		split, all := map[string]int{"x": rng.IntN(51), "y": rng.IntN(51)}, outlooks{}
		for _, name := range []string{"a", "b", "x", "y"} {
			all[name] = []schedule.Outlook{waits(0), waits(3), waits(600), failing()}[rng.IntN(4)]
		}
		first, chosen := map[string]int{}, map[string]int{}
		for bucket := range 100 {
			r := Request{Order([]string{"a", "b"}, split, bucket), time.Duration(rng.IntN(3) - 1), []string{"", "b", "x"}[rng.IntN(3)]}
			target, _ := Choose(r, all.of)
			moved, _ := Move(r, target, time.Hour, all.of)
			first[r.Order[0]]++
			chosen[target]++
			chosen[moved]++
		}
		for name, share := range split {
			if first[name] != share || chosen[name] > share {
				t.Fatalf("seed %d: %s has a share of %d, goes first for %d and gets %d", seed, name, share, first[name], chosen[name])
			}
		}
	}
}

func TestBucketsAreEvenAndDifferBySelector(t *testing.T) {
	const keys = 100_000
	var counts [100]int
	inBoth := 0
	for key := range uint64(keys) {
		counts[Bucket("chat", key)]++
		if Bucket("chat", key) < 10 && Bucket("code", key) < 10 {
			inBoth++
		}
	}
	if least, most := slices.Min(counts[:]), slices.Max(counts[:]); least < 850 || most > 1150 || inBoth < 850 || inBoth > 1150 {
		t.Errorf("want about 1,000 each: buckets have %d to %d keys, and %d are in a tenth of both selectors", least, most, inBoth)
	}
}

func TestConversations(t *testing.T) {
	var c Conversations
	turn := func(key uint64, messages int) Turn { return Turn{Conversation{"chat", "ann", key}, messages, nil} }
	c.Record(at(0), turn(1, 2), "a", false)
	c.Record(at(0), turn(1, 4), "b", false)
	unittest.Equal(t, "a follow-up", c.Previous(at(time.Hour), turn(1, 6)), "b")
	unittest.Equal(t, "a regenerated answer", c.Previous(at(0), turn(1, 4)), "b")
	unittest.Equal(t, "another chat with that opening", c.Previous(at(0), turn(1, 2)), "")
	unittest.Equal(t, "another selector", c.Previous(at(0), Turn{Conversation{"code", "ann", 1}, 6, nil}), "")
	unittest.Equal(t, "another scope", c.Previous(at(0), Turn{Conversation{"chat", "bob", 1}, 6, nil}), "")
	unittest.Equal(t, "after an hour", c.Previous(at(time.Hour+time.Second), turn(1, 6)), "")
	for key := range uint64(maxConversations) {
		c.Record(at(0), turn(key+2, 1), "a", false)
	}
	unittest.Equal(t, "the oldest and the next", c.Previous(at(0), turn(1, 6))+","+c.Previous(at(0), turn(2, 3)), ",a")
	unittest.Equal(t, "remembered", len(c.byID), maxConversations)
}

// Chats and the requests of an app with worked examples arrive in any order. The server restarts at times, and then has only
// the chats' openings to go by.
func TestEachConversationKeepsAKeyOfItsOwn(t *testing.T) {
	for seed := range uint64(50) {
		random := rand.New(rand.NewPCG(seed, 0))
		var c Conversations
		send := func(prefixes []uint64) uint64 {
			turn := Turn{Conversation{"chat", "ann", prefixes[0]}, 2*len(prefixes) - 1, prefixes}
			turn.Key = c.Identify(at(0), turn)
			c.Record(at(0), turn, "a", false)
			return turn.Key
		}
		examples := []uint64{1, 2, 3}[:1+random.IntN(3)]
		if seed%2 == 0 { // Somebody has tried the first example by itself.
			send(examples[:1])
		}
		prompts, keys, appKeys := make([][]uint64, 40), map[int]uint64{}, map[uint64]bool{}
		for i := range 10 {
			appKeys[send(append(slices.Clip(examples), uint64(100+i)))] = true
		}
		unittest.Equal(t, "most single questions have their own key", len(appKeys) >= 10-maxEdits, true)
		isChat := func(i int) bool { return i%2 == 0 }
		for range 200 {
			i := random.IntN(len(prompts))
			if prompts[i] == nil && !isChat(i) {
				prompts[i] = slices.Clone(examples)
			}
			prompts[i] = append(prompts[i], random.Uint64())
			key := send(prompts[i])
			if len(prompts[i]) > len(examples)+1 && random.IntN(3) == 0 { // The user edits that message.
				prompts[i][len(prompts[i])-1]++
				unittest.Equal(t, "the key after an edit", send(prompts[i]), key)
			}
			if first, known := keys[i]; known && key != first || !known && slices.Contains(slices.Collect(maps.Values(keys)), key) {
				t.Fatalf("seed %d: conversation %d has the key %d, with %v", seed, i, key, keys)
			}
			keys[i] = key
		}
		c = Conversations{}
		for i, key := range keys {
			if isChat(i) {
				unittest.Equal(t, "a chat after a restart", send(append(prompts[i], 7)), key)
			}
		}
	}
}

func TestWishes(t *testing.T) {
	busy, idle := waits(60), waits(60)
	idle.VictimsIdleFor = idleTime
	for what, c := range map[string]struct {
		outlook   schedule.Outlook
		last, now time.Duration // it was first passed over at 0
		want      string
		stays     bool
	}{
		"its victims are in use":  {busy, 0, time.Minute, "", true},
		"they are idle":           {idle, 0, time.Minute, "a", false},
		"it is still passed over": {busy, 9 * time.Minute, overdueTime, "a", false},
		"it no longer is":         {busy, time.Minute, overdueTime, "", true},
		"the wish lapses":         {idle, 0, overdueTime + time.Second, "", false},
		"it has woken":            {waits(0), 0, time.Minute, "", false},
		"it backs off":            {failing(), 9 * time.Minute, overdueTime, "", true},
	} {
		var w Wishes
		for _, when := range []time.Duration{0, c.last} {
			w.Add(at(when), []Skip{{"a", Slow}, {"b", Slow}}, 5*time.Second)
		}
		unittest.Equal(t, what, w.Due(at(c.now), outlooks{"a": c.outlook, "b": idle}.of), c.want)
		unittest.Equal(t, what+": stays", w.Pending(), c.stays)
	}
}

func TestRemoteTakesOverAfterThePatience(t *testing.T) {
	r := Request{Order: []string{"big", "cloud"}, Patience: 2 * time.Second}
	move := func(queuedFor, bigWait time.Duration, cloud schedule.Outlook) string {
		target, _ := Move(r, "big", queuedFor, func(name string) schedule.Outlook {
			return map[string]schedule.Outlook{"big": {Wait: bigWait}, "cloud": cloud}[name]
		})
		return target
	}
	cloud := schedule.Outlook{Remote: true, Awake: true, Wait: time.Second}
	unittest.Equal(t, "before it", move(time.Second, time.Minute, cloud), "")
	unittest.Equal(t, "after it", move(2*time.Second, time.Minute, cloud), "cloud")
	unittest.Equal(t, "if big is about to begin", move(2*time.Second, time.Millisecond, cloud), "")
	cloud.Failing = true
	unittest.Equal(t, "if the remote fails", move(time.Minute, time.Minute, cloud), "")
}
