package worker

import (
	"strings"
	"testing"

	"github.com/gpupool/gpupool/internal/models/worker/protocol"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

func fastMock(t *testing.T, name, fault string) protocol.Engine {
	e, _ := diskMock(t, name, "MOCK_FAULT="+fault)
	e.Command = append(e.Command, "--load-format=instanttensor")
	return e
}

func TestFastLoaderRunsWhileTheCacheSleeps(t *testing.T) {
	h := newHarness(t, Options{})
	a, b := fastMock(t, "a", ""), fastMock(t, "b", "")
	h.move(a, awake)
	unittest.Equal(t, "on disk", h.move(a, asleep).OnDisk, true)
	a.ReloadFrom, b.ReloadFrom = "b", "a"
	for _, e := range []protocol.Engine{b, a} { // The first donor is asleep, and the second awake.
		unittest.Equal(t, "answer", h.complete(e, h.move(e, awake), nil, 1), e.Command[2])
		h.awaitLog("/wake_up?tags=weights \n"+e.ReplicaName+": POST /collective_rpc", 1)
	}
	unittest.Equal(t, "sleeps", h.awaitLog("/sleep?level=2", 2), 2)
	unittest.Equal(t, "starts", h.awaitLog("started with", 1), 1)
}

func TestFailedLoaderGivesWayToTheDefault(t *testing.T) {
	for failsAt, fault := range map[string]string{"start": "no fast loader", "wake": "fast loader fails", "takeover": "fast loader fails"} {
		h, e := newHarness(t, Options{}), fastMock(t, "a", fault)
		h.move(e, awake)
		switch failsAt {
		case "wake":
			h.move(e, asleep)
			h.want(as(e, awake))
			h.await("a", failed)
		case "takeover":
			e = fastMock(t, "b", fault)
			e.ReloadFrom = "a"
		}
		unittest.Equal(t, failsAt+": it says why", h.move(e, awake).LoaderFailure != "", true)
		unittest.Equal(t, failsAt+": on disk", h.move(e, asleep).OnDisk, true)
		h.move(e, awake)
		unittest.Equal(t, failsAt+": starts", h.awaitLog("started with", 2), 2)
		unittest.Equal(t, failsAt+": notes", h.awaitLog("using the default loader", 1), 1)
	}
}

func TestBrokenModelKeepsItsLoader(t *testing.T) {
	h := newHarness(t, Options{})
	h.want(as(fastMock(t, "a", "dies: ValueError: bad config"), awake))
	unittest.Contains(t, "failure", h.await("a", failed).Failure, "bad config")
	unittest.Equal(t, "blamed", strings.Contains(h.logged(), "using the default loader"), false)
}

func TestFailedTrialOfALoaderIsForgotten(t *testing.T) {
	h := newHarness(t, Options{})
	e, _ := diskMock(t, "a", "MOCK_FAULT=fast loader fails")
	e.Command, e.TryLoader = append(e.Command, "--load-format", "auto"), "instanttensor"
	for range repeatedFailures + 1 {
		unittest.Equal(t, "it can try", h.move(e, awake).CanTryLoader, true)
		h.move(e, asleep)
		h.want(as(e, awake))
		unittest.Contains(t, "failure", h.await("a", failed).Failure, "memory budget")
	}
}
