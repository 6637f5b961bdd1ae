package catalog

import (
	"testing"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/models/revision"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

func candidate(ttl string, command ...string) Model {
	return Model{Definition: Definition{ModelSpec: apitype.ModelSpec{Name: "m", Command: command, TTL: ttl, User: "ann"}}}
}

func TestFailedRevisionLeavesTheOldOneWithTheNewLiveFields(t *testing.T) {
	m, _ := Revise(1, nil, candidate("", "good"), CauseAdd)
	m.History, _ = m.History.Mark(1, revision.Proven, "")
	m, isNew := Revise(2, &m, candidate("1m", "good"), CauseSet)
	unittest.Equal(t, "a TTL makes a revision", isNew, false)
	m, _ = Revise(3, &m, candidate("1h", "typo"), CauseSet)
	m.History, _ = m.History.Mark(2, revision.Failed, "exit 2")

	record, err := Encode(m)
	unittest.Equal(t, "encoding", err, nil)
	m, err = Decode(record)
	unittest.Equal(t, "decoding", err, nil)
	unittest.Equal(t, "served", m.Served().ModelSpec, candidate("1h", "good").ModelSpec)
}

func TestUndoOfARecordWithoutChanges(t *testing.T) {
	m, err := Decode([]byte(`{"name":"m","command":["b"],"files":"2","history":[
{"number":1,"state":"proven","definition":{"name":"m","command":["a"]}},
{"number":2,"state":"proven","cause":"set","definition":{"name":"m","command":["b"]}},
{"number":3,"state":"proven","cause":"restart"}]}`))
	unittest.Equal(t, "decoding", err, nil)
	m, number, err := m.Undo()
	unittest.Equal(t, "undo", []any{m.Command, number, err}, []any{[]string{"a"}, 1, nil})
}
