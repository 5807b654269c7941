//! The difference between two texts, line by line. Pure.

/// Maximum number of line pairs that are compared. Beyond it, the changed region counts as replaced.
const PAIRS_MAX: usize = 4 << 20;

/// Returns the lines of both texts, each with `-`, `+` or a space.
pub(super) fn lines<'a>(old: &'a str, new: &'a str) -> Vec<(char, &'a str)> {
    let (old, new): (Vec<_>, Vec<_>) = (old.lines().collect(), new.lines().collect());
    let start = old.iter().zip(&new).take_while(|(old, new)| old == new).count();
    let end =
        old[start..].iter().rev().zip(new[start..].iter().rev()).take_while(|(old, new)| old == new).count();
    let changed = align(&old[start..old.len() - end], &new[start..new.len() - end]);
    marked(' ', &old[..start]).chain(changed).chain(marked(' ', &old[old.len() - end..])).collect()
}

fn marked<'a>(mark: char, lines: &[&'a str]) -> impl Iterator<Item = (char, &'a str)> {
    lines.iter().map(move |line| (mark, *line))
}

/// Keeps a longest common subsequence.
fn align<'a>(old: &[&'a str], new: &[&'a str]) -> Vec<(char, &'a str)> {
    let (mut row, mut column, mut lines) = (0, 0, Vec::new());
    if old.len() * new.len() <= PAIRS_MAX {
        let mut common = vec![vec![0_u16; new.len() + 1]; old.len() + 1];
        for (row, old_line) in old.iter().enumerate().rev() {
            for (column, new_line) in new.iter().enumerate().rev() {
                let diagonal = common[row + 1][column + 1] + u16::from(old_line == new_line);
                common[row][column] = diagonal.max(common[row + 1][column]).max(common[row][column + 1]);
            }
        }
        while row < old.len() && column < new.len() {
            let line = match old[row] == new[column] {
                true => (' ', old[row]),
                false if common[row + 1][column] >= common[row][column + 1] => ('-', old[row]),
                false => ('+', new[column]),
            };
            (row, column) = (row + usize::from(line.0 != '+'), column + usize::from(line.0 != '-'));
            lines.push(line);
        }
    }
    lines.into_iter().chain(marked('-', &old[row..])).chain(marked('+', &new[column..])).collect()
}

#[cfg(test)]
mod tests {
    proptest::proptest! {
        #[test]
        fn both_texts_can_be_read_from_their_difference(old in "([abc]\n){0,9}", new in "([abc]\n){0,9}") {
            let lines = super::lines(&old, &new);
            let without = |mark| lines.iter().filter(|line| line.0 != mark).flat_map(|line| [line.1, "\n"]).collect::<String>();
            assert_eq!((&without('+'), &without('-')), (&old, &new));
        }
    }

    #[test]
    fn lines_between_two_changes_are_kept() {
        assert_eq!(super::lines("a\nb\nc", "b\nd"), [('-', "a"), (' ', "b"), ('-', "c"), ('+', "d")]);
    }
}
