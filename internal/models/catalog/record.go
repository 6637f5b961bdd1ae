package catalog

import (
	"encoding/json"
	"slices"
)

// recordFormat is the data format in which a record last changed so that migrate cannot tell by its other keys.
const recordFormat = 15

// Decode reads a record of any release. The caller decrypts its key.
func Decode(raw json.RawMessage) (def Model, err error) {
	if err := json.Unmarshal(raw, &def); err != nil {
		return def, err
	}
	def.ModelSpec.User = def.UserName
	for i := range def.History {
		d := &def.History[i].Definition
		d.ModelSpec.User = d.UserName
	}
	for _, c := range def.Changes {
		if c.Dropped != nil {
			c.Dropped.ModelSpec.User = c.Dropped.UserName
		}
	}
	if err := migrate(&def, raw); err != nil {
		return def, err
	}
	def.Raw = raw
	return def, nil
}

// Encode returns the record of a model whose key has been sealed.
func Encode(def Model) ([]byte, error) {
	def.UserName = def.ModelSpec.User
	def.History = def.History.Amend(def.History.Latest().Number, Definition{})
	for i := range def.History {
		d := &def.History[i].Definition
		d.UserName = d.ModelSpec.User
	}
	def.Changes = append([]Change{}, def.Changes...) // Only earlier releases have none.
	for i, c := range def.Changes {
		if c.Dropped != nil {
			def.Changes[i].Dropped = new(*c.Dropped)
			def.Changes[i].Dropped.UserName = c.Dropped.ModelSpec.User
		}
	}
	def.Format = recordFormat
	def.Key = "" // Only the encrypted key is stored.
	b, err := json.Marshal(def)
	const maxBytes = 256 << 10 // The whole record is written with each measurement, so long scripts get a shorter history.
	for len(b) > maxBytes && slices.ContainsFunc(def.Changes, func(c Change) bool { return c.Dropped != nil }) {
		def.Changes = def.Changes[1:]
		b, err = json.Marshal(def)
	}
	for n := len(def.History); n > 1 && len(b) > maxBytes; n-- {
		def.History = def.History.DropOldest()
		b, err = json.Marshal(def)
	}
	return b, err
}
