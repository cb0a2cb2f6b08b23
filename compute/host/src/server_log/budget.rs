//! Decides how much of each retained log file is kept (G4). Pure.

/// The host keeps at most the budgets of this many projects.
const PROJECTS_PER_HOST: u64 = 16;

/// The limit of each project: `per_project`, or less for the largest ones if the host's total would be exceeded.
pub fn limit(mut project_sizes: Vec<u64>, per_project: u64) -> u64 {
    project_sizes.sort_unstable();
    let (mut left, mut projects) = (per_project.saturating_mul(PROJECTS_PER_HOST), project_sizes.len() as u64);
    for size in project_sizes.into_iter().map(|size| size.min(per_project)) {
        if size > left / projects {
            return left / projects;
        }
        (left, projects) = (left - size, projects - 1);
    }
    per_project
}

/// The bytes to keep of each file of a project, given newest first. A project above its limit is reduced to three
/// quarters of it, so that not every suspension rewrites a file.
pub fn kept_bytes(sizes: &[u64], limit: u64) -> Vec<u64> {
    let mut left = if sizes.iter().sum::<u64>() > limit { limit / 4 * 3 } else { limit };
    let keep = |size: &u64| {
        let kept = left.min(*size);
        left -= kept;
        kept
    };
    sizes.iter().map(keep).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_project_loses_its_oldest_bytes() {
        assert_eq!(kept_bytes(&[40, 60], 100), [40, 60]);
        assert_eq!(kept_bytes(&[40, 60, 1], 100), [40, 35, 0]);
        assert_eq!(kept_bytes(&[500], 0), [0]);
    }

    #[test]
    fn large_projects_do_not_displace_small_ones() {
        assert_eq!(limit(vec![1_000_000, 5], 100), 100);
        assert_eq!(limit([vec![100; 30], vec![10; 10]].concat(), 100), 50);
    }
}
