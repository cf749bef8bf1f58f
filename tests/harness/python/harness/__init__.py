"""What the Python suites share. Only `minio` needs more than the standard library.

Servers and clusters keep their files in the working directory, which scripts/namespace.sh makes for each run.
"""

# The made-up key that the mock APIs accept.
SECRET = "sk-madeup0123456789abcdefghijklmnopqrstuv"
# What people put into search terms, file names and object keys.
WORDS = [
    *["a+b", "a&b=c", "100%", "50%off", "%udacity", "é", "日本語", "🙂", "[1]", "{x}"],
    *["a|b", "a^b", "it's", "a;b", "a:b@c", "~a", "a,b", "(1)", "$x", "*"],
    *["a b", "a\\b", "a\tb", "a...b", "why?...", ".hidden", "a//b", "a#b", '"q"', "a>b", "`a`"],
]
