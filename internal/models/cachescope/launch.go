// Package cachescope keeps the callers of a model apart in its engines' prefix caches.
//
// A scope is a set of callers who share a prefix cache. An engine that takes no salt runs as its command says only while one
// scope calls it. The model then gets a launch that keeps scopes apart; see ../openai/DESIGN.md.
package cachescope

import (
	"strconv"
	"strings"
)

// SaltField is the field of a request that selects its part of the prefix cache.
const SaltField = "cache_salt"

// Separation is how an engine keeps scopes apart. It ends the engine's launch, because an adopted engine reports nothing else.
type Separation string

// These are the separations.
const (
	Bare     Separation = ""         // it serves one scope
	Marked   Separation = "marked"   // each chat begins with its tenant's mark
	Steered  Separation = "separate" // it has no cache in RAM, and each tenant is kept to its own slots; see package slots
	Uncached Separation = "uncached" // it has no prefix cache
)

// Launch is the parts of protocol.Engine.Launch.
type Launch struct {
	ID         string // see package resolve
	Epoch      int    // see Record. It is 0 if the engine is safe for everybody.
	Separation Separation
}

// ParseLaunch is the inverse of Launch.String.
func ParseLaunch(text string) (l Launch) {
	parts := strings.Split(text, "-")
	l.ID = parts[0]
	for _, part := range parts[1:] {
		if n, err := strconv.Atoi(part); err == nil {
			l.Epoch = n
		} else {
			l.Separation = Separation(part)
		}
	}
	return l
}

func (l Launch) String() string {
	text := l.ID
	if l.Epoch > 0 {
		text += "-" + strconv.Itoa(l.Epoch)
	}
	if l.Separation != Bare {
		text += "-" + string(l.Separation)
	}
	return text
}
