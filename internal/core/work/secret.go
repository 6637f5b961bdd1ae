package work

import "strings"

// SplitSecret splits VARIABLE=NAME into an environment variable and a secret's name. A bare NAME stands for both.
func SplitSecret(s string) (variable, ref string) {
	variable, ref, named := strings.Cut(s, "=")
	if !named {
		ref = variable
	}
	return variable, ref
}

const maxSecretName = 128

// wordChars are the characters of the name of an environment variable.
const wordChars = "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789_"

// ValidSecretName reports whether s is a valid name for a secret. Names are also used as file names.
func ValidSecretName(s string) bool {
	return s != "" && len(s) <= maxSecretName && s[0] != '.' && s[0] != '-' && strings.Trim(s, wordChars+".-") == ""
}

// validateSecret checks an entry of Spec.Secrets.
func validateSecret(s string) error {
	variable, ref := SplitSecret(s)
	if variable == "" || strings.Trim(variable, wordChars) != "" || allDigits(variable[:1]) {
		return Invalidf("secret %q is not understood: expected VARIABLE=NAME, or just NAME if the variable has the same name", s)
	}
	if !ValidSecretName(ref) {
		return Invalidf("secret %q has an invalid name: expected letters, digits and . _ -, beginning with a letter, a digit or _", s)
	}
	return nil
}
