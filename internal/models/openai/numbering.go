package openai

import (
	"bytes"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
)

// numbering adds to the events of /v1/responses what llama.cpp omits: the sequence number, and the indexes
// of the item and of its part. OpenAI's SDKs fail to assemble a response without them.
type numbering struct {
	events int
	items  map[string]int // the index of each item, by its ID
}

// add returns a server-sent event with the missing fields inserted. An event that has a sequence number, or is not a
// response.* event, is returned unchanged.
func (n *numbering) add(event []byte) []byte {
	before, data, found := bytes.Cut(event, []byte("data: {"))
	var x struct {
		Type     string
		Sequence *int   `json:"sequence_number"`
		Output   *int   `json:"output_index"`
		ItemID   string `json:"item_id"`
		Item     struct{ ID string }
		Response *struct{ Output json.RawMessage }
	}
	if !found || json.Unmarshal(append([]byte("{"), data...), &x) != nil || !strings.HasPrefix(x.Type, "response.") || x.Sequence != nil {
		return event
	}
	addedFields := fmt.Sprintf(`"sequence_number":%d,`, n.events)
	n.events++
	// An event names its item in either item_id or item.id, so the concatenation is the one that is set.
	if id := x.ItemID + x.Item.ID; id != "" && x.Output == nil {
		if n.items == nil {
			n.items = map[string]int{}
		}
		if _, known := n.items[id]; !known {
			n.items[id] = len(n.items)
		}
		addedFields += fmt.Sprintf(`"output_index":%d,`, n.items[id])
		if strings.Contains(x.Type, "_part.") || strings.Contains(x.Type, "_text.") { // llama.cpp's items have one part.
			addedFields += `"content_index":0,`
		}
	}
	if x.Response != nil && x.Response.Output == nil { // There is no output yet.
		data = bytes.Replace(data, []byte(`"response":{`), []byte(`"response":{"output":[],`), 1)
	}
	return slices.Concat(before, []byte("data: {"), []byte(addedFields), data)
}
