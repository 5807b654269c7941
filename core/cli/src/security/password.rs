//! Obtains a password from a file, from the terminal without echo, or from a generator. Never from the
//! command line.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Write};
use std::path::Path;

use chronik_security::sasl::random_text;
use chronik_text::file::{self, Latin1};
use chronik_text::terminal::printable;
use rustix::termios::{LocalModes, OptionalActions, Termios, tcgetattr, tcsetattr};

use super::args::PasswordArgs;

/// Maximum password length, in bytes. A longer line suggests that the wrong file was given.
const BYTES_MAX: u64 = 1024;

/// Returns the password for a user, or an error message.
pub(super) fn obtain(args: &PasswordArgs, user: &str) -> Result<String, String> {
    match &args.password_file {
        _ if args.generate => Ok(random_text()),
        Some(path) if path == Path::new("-") => first_line(io::stdin().lock(), "standard input"),
        Some(path) => {
            let location = path.display().to_string();
            let text = file::read(path, Latin1::Nowhere)
                .map_err(|error| format!("cannot read {location}: {error}"))?;
            first_line(text.as_bytes(), &location)
        }
        None => Terminal::open()?.prompt_twice(user),
    }
}

fn first_line(input: impl BufRead, location: &str) -> Result<String, String> {
    let mut line = Vec::new();
    let read = input.take(BYTES_MAX + 1).read_until(b'\n', &mut line);
    read.map_err(|error| format!("cannot read {location}: {error}"))?;
    if line.len() as u64 > BYTES_MAX {
        return Err(format!("{location} begins with a line that is too long for a password"));
    }
    let line = String::from_utf8(line).map_err(|_| format!("{location} is not valid UTF-8"))?;
    match line.trim_start_matches('\u{feff}').trim_end_matches(['\r', '\n']) {
        "" => Err(format!("{location} begins with an empty line instead of a password")),
        password => Ok(password.to_owned()),
    }
}

/// The controlling terminal, even if standard input and output are redirected.
struct Terminal(File);

impl Terminal {
    fn open() -> Result<Self, String> {
        let terminal = File::options().read(true).write(true).open("/dev/tty");
        terminal.map(Self).map_err(|_| {
            "there is no terminal to prompt for the password: use --password-file FILE or --generate"
                .to_owned()
        })
    }

    fn prompt_twice(&self, user: &str) -> Result<String, String> {
        let password = self.prompt(&format!("Password for {}: ", printable(user)))?;
        match self.prompt("Repeat the password: ")? == password {
            true => Ok(password),
            false => Err("the two passwords differ: nothing was changed".to_owned()),
        }
    }

    fn prompt(&self, prompt_text: &str) -> Result<String, String> {
        let prompt_error = |error: io::Error| format!("cannot prompt on the terminal: {error}");
        let _echo_guard = EchoGuard::begin(&self.0).map_err(prompt_error)?;
        (&self.0).write_all(prompt_text.as_bytes()).map_err(prompt_error)?;
        let line = first_line(BufReader::new(&self.0), "the terminal");
        // Echo is off, so the newline that the user typed was not shown.
        (&self.0).write_all(b"\n").map_err(prompt_error)?;
        line.map_err(|_| "the password must not be empty: nothing was changed".to_owned())
    }
}

/// Guard that turns off terminal echo until it is dropped.
struct EchoGuard<'a> {
    terminal: &'a File,
    saved_termios: Termios,
}

impl<'a> EchoGuard<'a> {
    fn begin(terminal: &'a File) -> io::Result<Self> {
        let before = tcgetattr(terminal)?;
        let mut no_echo_termios = before.clone();
        no_echo_termios.local_modes.remove(LocalModes::ECHO);
        // Discard type-ahead input: it was echoed, and was meant for something else.
        tcsetattr(terminal, OptionalActions::Flush, &no_echo_termios)?;
        Ok(Self { terminal, saved_termios: before })
    }
}

impl Drop for EchoGuard<'_> {
    fn drop(&mut self) {
        // If the terminal is gone, there is nothing to restore.
        let _ = tcsetattr(self.terminal, OptionalActions::Now, &self.saved_termios);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_password_is_the_first_line() {
        for text in ["pen cil", "pen cil\n", "pen cil\r\nmore\n"] {
            assert_eq!(first_line(text.as_bytes(), "f"), Ok("pen cil".to_owned()));
        }
        for (bytes, problem) in [
            (&b"\nsecret"[..], "f begins with an empty line"),
            (b"", "f begins with an empty line"),
            (b"\xffsecret", "f is not valid UTF-8"),
            (&[b'x'; 2000], "too long for a password"),
        ] {
            let error = first_line(bytes, "f").unwrap_err();
            assert!(error.contains(problem) && !error.contains("secret"), "{error}");
        }
    }

    #[test]
    fn generated_passwords_differ() {
        let args = PasswordArgs { password_file: None, generate: true, write_config: None };
        assert_ne!(obtain(&args, "a").unwrap(), obtain(&args, "a").unwrap());
    }
}
