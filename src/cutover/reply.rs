//! Parses what the remote functions print.

/// A longer reply is truncated, and so fails to parse.
const MAX_REPLY_BYTES: usize = 16 << 20;

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Reply {
    pub(super) code: u8,
    pub(super) output: String,
    pub(super) errors: String,
}

/// Finds one reply of `serve` among a shell's output, such as login messages.
pub(super) struct ReplyParser<'t> {
    tag: &'t str,
    part: Part,
    reply: Reply,
}

enum Part {
    Outside,
    Output,
    Errors,
}

impl<'t> ReplyParser<'t> {
    pub(super) fn new(tag: &'t str) -> Self {
        Self { tag, part: Part::Outside, reply: Reply::default() }
    }

    /// Takes a line with its newline. Returns the reply once it is complete.
    pub(super) fn push(&mut self, line: &str) -> Option<Reply> {
        let keyword = line.strip_prefix(self.tag).map(str::trim);
        let code = keyword.and_then(|keyword| keyword.strip_prefix("exit ")?.parse().ok());

        match (&self.part, keyword) {
            (Part::Outside, Some("begin")) => self.part = Part::Output,
            (Part::Outside, _) => {}
            (Part::Output, _) if let Some(code) = code => {
                // `serve` has added this newline.
                self.reply.output.pop();
                self.reply.code = code;
                self.part = Part::Errors;
            }
            (Part::Output, _) => append(&mut self.reply.output, line),
            (Part::Errors, Some("end")) => return Some(std::mem::take(&mut self.reply)),
            (Part::Errors, _) => append(&mut self.reply.errors, line),
        }
        None
    }
}

fn append(text: &mut String, line: &str) {
    if text.len() < MAX_REPLY_BYTES {
        text.push_str(line);
    }
}

/// Lines that each have a name, a space and a value.
#[derive(Clone, Debug, Default)]
pub(super) struct Fields(pub(super) String);

impl Fields {
    pub(super) fn all<'f>(&'f self, name: &'f str) -> impl Iterator<Item = &'f str> {
        self.0.lines().filter_map(move |line| line.strip_prefix(name)?.strip_prefix(' '))
    }

    pub(super) fn has(&self, name: &str) -> bool {
        self.all(name).next().is_some()
    }

    /// The first value, or an empty one.
    pub(super) fn get<'f>(&'f self, name: &'f str) -> &'f str {
        self.all(name).next().unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Option<Reply> {
        let mut parser = ReplyParser::new("tag");
        text.split_inclusive('\n').find_map(|line| parser.push(line))
    }

    #[test]
    fn login_messages_are_not_output() {
        let text =
            "Welcome\ntag end\nno newline\ntag begin\nstate\n\ntag exit 3\nerror\ntag end\nBye\n";
        let expected = Reply { code: 3, output: "state\n".into(), errors: "error\n".into() };
        assert_eq!(parse(text), Some(expected));
    }

    #[test]
    fn truncated_reply_is_no_reply() {
        assert_eq!(parse("tag begin\nstate\ntag exit 0\n"), None);
        assert_eq!(parse("tag begin\nstate\ntag end\n"), None);
    }

    #[test]
    fn field_names_match_whole() {
        let fields = Fields("Id a b\nIdle c\nId d\nEmpty \n".into());
        assert_eq!(fields.all("Id").collect::<Vec<_>>(), ["a b", "d"]);
        assert_eq!([fields.get("Empty"), fields.get("Missing")], ["", ""]);
    }
}
