package protocol

import (
	"crypto/ecdh"
	"crypto/hpke"
	"strings"
)

// NewKey returns the key with which a worker opens secrets. It never leaves the worker's memory.
func NewKey() hpke.PrivateKey {
	key, _ := hpke.DHKEM(ecdh.P256()).GenerateKey() // It only reads random bytes, which cannot fail.
	return key
}

// Seal encrypts environment variables with a worker's public key, or returns nil if the key is invalid. Encryption is
// needed because a DesiredState crosses the pod network in clear text. It does not protect against an attacker who
// can also write to that network.
func Seal(publicKey []byte, env []string) (sealed []byte) {
	if key, err := hpke.DHKEM(ecdh.P256()).NewPublicKey(publicKey); err == nil {
		sealed, _ = hpke.Seal(key, hpke.HKDFSHA256(), hpke.AES256GCM(), nil, []byte(strings.Join(env, "\x00"))) // The key is valid.
	}
	return sealed
}

// Open reverses Seal.
func Open(key hpke.PrivateKey, sealed []byte) (env []string, err error) {
	text, err := hpke.Open(key, hpke.HKDFSHA256(), hpke.AES256GCM(), nil, sealed)
	return strings.Split(string(text), "\x00"), err
}
