package dev.unanimo.conformance.spring;

import jakarta.persistence.Cacheable;
import jakarta.persistence.Entity;
import jakarta.persistence.Id;
import jakarta.persistence.Table;

/** The same table as {@link Row}, in the second-level cache if the stack has one. */
@Entity
@Cacheable
@Table(name = "conform_rows")
class CachedRow {
    @Id
    String id;
    int n = 1;
}
