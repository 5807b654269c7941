//! RE2's named character classes, as sets of the ASCII characters that a topic name can have. Pure.

/// A set of ASCII characters: bit n stands for the character with code n.
pub(super) type AsciiSet = u128;

const DIGITS: AsciiSet = range('0' as u32, '9' as u32);
const UPPER: AsciiSet = range('A' as u32, 'Z' as u32);
const LOWER: AsciiSet = range('a' as u32, 'z' as u32);
const LETTERS: AsciiSet = UPPER | LOWER;
const DASH: AsciiSet = 1 << b'-';
const DOT: AsciiSet = 1 << b'.';
const UNDERSCORE: AsciiSet = 1 << b'_';
const PUNCTUATION: AsciiSet = DASH | DOT | UNDERSCORE;

/// The Unicode categories and scripts that RE2/J knows.
const UNICODE_NAMES: &str = "C Cc Cf Co Cs L Ll Lm Lo Lt Lu M Mc Me Mn N Nd Nl No P Pc Pd Pe Pf Pi Po Ps S Sc Sk Sm So Z Zl Zp Zs \
    Arabic Armenian Avestan Balinese Bamum Batak Bengali Bopomofo Brahmi Braille Buginese Buhid \
    Canadian_Aboriginal Carian Cham Cherokee Common Coptic Cuneiform Cypriot Cyrillic Deseret Devanagari \
    Egyptian_Hieroglyphs Ethiopic Georgian Glagolitic Gothic Greek Gujarati Gurmukhi Han Hangul Hanunoo \
    Hebrew Hiragana Imperial_Aramaic Inherited Inscriptional_Pahlavi Inscriptional_Parthian Javanese \
    Kaithi Kannada Katakana Kayah_Li Kharoshthi Khmer Lao Latin Lepcha Limbu Linear_B Lisu Lycian Lydian \
    Malayalam Mandaic Meetei_Mayek Mongolian Myanmar New_Tai_Lue Nko Ogham Ol_Chiki Old_Italic \
    Old_Persian Old_South_Arabian Old_Turkic Oriya Osmanya Phags_Pa Phoenician Rejang Runic Samaritan \
    Saurashtra Shavian Sinhala Sundanese Syloti_Nagri Syriac Tagalog Tagbanwa Tai_Le Tai_Tham Tai_Viet \
    Tamil Telugu Thaana Thai Tibetan Tifinagh Ugaritic Unknown Vai Yi";

/// The ASCII characters among the code points `low..=high`.
pub(super) const fn range(low: u32, high: u32) -> AsciiSet {
    if low > 127 {
        return 0;
    }
    let high = if high > 127 { 127 } else { high };
    (AsciiSet::MAX >> (127 - high)) & (AsciiSet::MAX << low)
}

/// Like [`range`], plus the ASCII letters that the Kelvin sign and the long s match when case is ignored.
pub(super) fn folding_range(low: u32, high: u32) -> AsciiSet {
    let letter_if_in_range = |code: u32, letter: u8| AsciiSet::from((low..=high).contains(&code)) << letter;
    range(low, high) | letter_if_in_range(0x212a, b'k') | letter_if_in_range(0x17f, b's')
}

/// Returns the set with both the upper and the lower case of each of its letters.
pub(super) fn fold_case(set: AsciiSet) -> AsciiSet {
    set | (set & UPPER) << 32 | (set & LOWER) >> 32
}

/// Returns the set for `\d`, `\s` or `\w`.
pub(super) fn perl(letter: char) -> Option<AsciiSet> {
    match letter {
        'd' => posix("digit"),
        's' => posix("space"),
        'w' => posix("word"),
        _ => None,
    }
}

/// Returns the set for `[:name:]`.
pub(super) fn posix(name: &str) -> Option<AsciiSet> {
    Some(match name {
        "alnum" => LETTERS | DIGITS,
        "alpha" => LETTERS,
        "ascii" | "graph" | "print" => AsciiSet::MAX,
        "blank" | "cntrl" | "space" => 0,
        "digit" => DIGITS,
        "lower" => LOWER,
        "punct" => PUNCTUATION,
        "upper" => UPPER,
        "word" => LETTERS | DIGITS | UNDERSCORE,
        "xdigit" => DIGITS | fold_case(range('a'.into(), 'f'.into())),
        _ => return None,
    })
}

/// Returns the set for `\p{name}`.
pub(super) fn unicode(name: &str) -> Option<AsciiSet> {
    Some(match name {
        "Any" => AsciiSet::MAX,
        "L" | "Latin" => LETTERS,
        "Lu" => UPPER,
        "Ll" => LOWER,
        "N" | "Nd" => DIGITS,
        "P" => PUNCTUATION,
        "Pd" => DASH,
        "Po" => DOT,
        "Pc" => UNDERSCORE,
        "Common" => DIGITS | PUNCTUATION,
        _ if UNICODE_NAMES.split(' ').any(|known| known == name) => 0,
        _ => return None,
    })
}
